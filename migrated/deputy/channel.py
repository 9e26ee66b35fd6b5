"""The home shim's end of the channel to a deputy: signals come in, orders go out.

Both ends live in the deputy, so the channel can be opened at any time, also after a restart of the shim. Any
process of the same user can write into it: every message is checked and what is malformed is dropped. Never blocks.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import struct
import time

import msgspec

from migrated.core.errors import ProcessGone
from migrated.deputy.create import Hollow
from migrated.linux.poll import readable
from migrated.probe.status import state_of
from migrated.ptrace.tracee import own_call
from omprotocol.timeouts import scaled

_SYS_PIDFD_GETFD = 438
_SIGNAL_BYTES = 128
_PONG_BYTES = 8
_SIGNO_MAX = 64
_OP_EXIT, _OP_DIE, _OP_STOP, _OP_PING = 1, 2, 3, 4
# One call of receive() takes at most so many messages, so that a flood cannot hold the shim.
_BATCH = 1024
_HURRY_S = 0.5
_SAME_MOMENT_S = 0.02


class ForwardedSignal(msgspec.Struct, frozen=True):
    """A signal the original received at home.

    `raw`: 128-byte siginfo_t as rt_sigqueueinfo(2) takes it; `code`: SI_USER 0, SI_QUEUE -1, SI_KERNEL 128 and so on.
    """

    signo: int
    code: int
    sender_pid: int
    sender_uid: int
    value: int
    raw: bytes


def parse_signal(message: bytes) -> ForwardedSignal | None:
    """Parse a signalfd_siginfo; None when it is malformed."""
    if len(message) != _SIGNAL_BYTES:
        return None
    signo, error, code, pid, uid = struct.unpack_from("=IiiII", message)
    (value,) = struct.unpack_from("=Q", message, 48)
    if not 1 <= signo <= _SIGNO_MAX or signo in (signal.SIGKILL, signal.SIGSTOP):
        return None
    raw = struct.pack("=iiiiIIQ", signo, error, code, 0, pid, uid, value).ljust(_SIGNAL_BYTES, b"\0")
    return ForwardedSignal(signo, code, pid, uid, value, raw)


class DeputyChannel:
    """One open channel; close() when done (the deputy does not notice)."""

    def __init__(self, sock: socket.socket, pid: int) -> None:
        self._socket = sock
        self.pid = pid
        self._pongs = 0
        self._kept: list[ForwardedSignal] = []
        self.malformed = 0
        self.ended = False
        """The deputy is gone: the descriptor stays readable, and nothing more comes."""

    @classmethod
    def open(cls, pid: int, hollow: Hollow) -> DeputyChannel:
        """Take the shim's end out of the deputy. Raises ProcessGone, OSError (EBADF: it is no deputy)."""
        try:
            pidfd = os.pidfd_open(pid)
        except ProcessLookupError as error:
            raise ProcessGone(pid) from error
        try:
            fd = own_call(_SYS_PIDFD_GETFD, pidfd, hollow.shim_fd, 0)
        except ProcessLookupError as error:
            raise ProcessGone(pid) from error
        finally:
            os.close(pidfd)
        sock = socket.socket(fileno=fd)
        if sock.family != socket.AF_UNIX or sock.type != socket.SOCK_SEQPACKET:
            sock.close()
            raise OSError(f"descriptor {hollow.shim_fd} of process {pid} is not a deputy's channel")
        return cls(sock, pid)

    @classmethod
    def open_first(cls, pid: int, hollow: Hollow) -> DeputyChannel:
        """As `open`, before the body can do anything here.  What was pending has reached this end then: of most signals
        the kernel keeps only one, so that it would swallow the next, which may be an answer to the body.
        """
        channel = cls.open(pid, hollow)
        if hollow.pending:
            channel.fetch()
        return channel

    def fileno(self) -> int:
        """Descriptor that becomes readable when signals wait; read until receive() returns nothing."""
        return self._socket.fileno()

    def receive(self) -> list[ForwardedSignal]:
        """The signals that have arrived, oldest first. Malformed messages are counted and dropped."""
        kept, self._kept = self._kept, []
        return kept + self._read()

    def _read(self) -> list[ForwardedSignal]:
        found: list[ForwardedSignal] = []
        for _ in range(_BATCH):
            try:
                message = self._socket.recv(4096, socket.MSG_DONTWAIT)
            except (BlockingIOError, InterruptedError):
                break
            if not message:
                self.ended = True
                break
            if len(message) == _PONG_BYTES and message[:4] == struct.pack("=i", _OP_PING):
                self._pongs += 1
            elif (forwarded := parse_signal(message)) is not None:
                found.append(forwarded)
            else:
                self.malformed += 1
        return found

    def exit(self, code: int) -> None:
        """Have the original end with exit status `code` (0-255)."""
        if not 0 <= code <= 255:
            raise ValueError(f"exit status {code} is not in 0-255")
        self._order(_OP_EXIT, code)

    def die(self, signo: int, core_directory: str = "") -> None:
        """Have the original die of the signal.  If it can leave a core in the directory, its parent hears of one."""
        self._order(_OP_DIE, _checked(signo), f"{core_directory}\0".encode() if core_directory else b"")

    def stop(self, signo: int) -> None:
        """Have the original stop by the signal's default action, so that its parent is told."""
        self._order(_OP_STOP, _checked(signo))

    def hand_over(self, fd: int) -> None:
        """Put a copy of our descriptor `fd` into the channel; whoever holds the deputy has it taken out there."""
        socket.send_fds(self._socket, [b"\0"], [fd], socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)

    def ping(self, timeout_s: float = scaled(5.0)) -> bool:
        """Have the deputy answer; blocks up to `timeout_s`. Signals met on the way are kept for receive().

        Returns False when no answer came: the deputy is stopped or gone.
        """
        before = self._pongs
        self._order(_OP_PING, 0)
        deadline = time.monotonic() + timeout_s
        while self._pongs == before:
            left = deadline - time.monotonic()
            if left <= 0 or not readable([self._socket], left):
                return False
            self._kept += self._read()
        return True

    def fetch(self) -> bool:
        """Have the deputy pass on all that has reached it; False when it is stopped or gone.  Blocks for a moment; what
        came is kept for receive(), without the descriptor becoming readable for it.
        """
        # It looks for signals, then for orders: one that came in between is passed on before the second answer.
        with contextlib.suppress(OSError):  # it has ended
            return state_of(self.pid) != "T" and self.ping(_HURRY_S) and self.ping(_HURRY_S)
        return False

    def has(self, signo: int) -> bool:
        """Whether this signal has reached the deputy and was not received yet.  Like `fetch`."""
        return self.fetch() and any(kept.signo == signo for kept in self._kept)

    def drop(self, signo: int) -> None:
        """Take out the first of these signals that `has` has found."""
        found = next((kept for kept in self._kept if kept.signo == signo), None)
        if found is not None:
            self._kept.remove(found)

    def close(self) -> None:
        """Close this end; the deputy keeps its own."""
        self._socket.close()

    def _order(self, operation: int, argument: int, more: bytes = b"") -> None:
        self._socket.send(struct.pack("=ii", operation, argument) + more, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)


def late_signals(pid: int, hollow: Hollow) -> list[bytes]:
    """The siginfo of what a deputy has forwarded and nobody has read, but for a SIGCONT by which we let it follow its
    body.  Raises as DeputyChannel.open does.
    """
    with contextlib.closing(DeputyChannel.open(pid, hollow)) as channel:
        return [one.raw for one in channel.receive() if (one.signo, one.sender_pid) != (signal.SIGCONT, os.getpid())]


def take_from_all(channels: list[DeputyChannel], signo: int) -> bool:
    """Whether all of these deputies have a signal that waits to be received: it is taken from each then.

    Blocks for a moment; what was met on the way can be received without a descriptor becoming readable for it.
    """
    deadline = time.monotonic() + _SAME_MOMENT_S  # whoever sends it to a group may be at the first of them still
    while not all(channel.has(signo) for channel in channels):
        if time.monotonic() > deadline:
            return False
        time.sleep(_SAME_MOMENT_S / 20)
    for channel in channels:
        channel.drop(signo)
    return True


def _checked(signo: int) -> int:
    if not 1 <= signo <= _SIGNO_MAX:
        raise ValueError(f"{signo} is not a signal")
    return signo
