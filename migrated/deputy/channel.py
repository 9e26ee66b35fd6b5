"""The home shim's end of the socket pair to a deputy: it receives the deputy's signals and sends it commands.

The deputy holds both ends, so the channel can be opened at any time, even by a restarted shim. Any process of the same
user can write to it, so every message is checked and malformed ones are dropped. Sending and receiving never block.
"""

import contextlib
import os
import select
import signal
import socket
import struct
import time

import msgspec

from migrated.core.errors import ProcessGone
from migrated.deputy.create import Deputy
from migrated.deputy.outbox import take_unsent
from migrated.linux.poll import readable
from migrated.probe.status import state_of
from migrated.ptrace.tracee import raw_syscall
from omprotocol import linux_calls
from omprotocol.timeouts import scaled

_SYS_PIDFD_GETFD = 438
_SIGNAL_BYTES = 128
_PING_MAX = (1 << 31) - 1
_PONG_BYTES = 8
_SIGNO_MAX = 64
_OP_EXIT, _OP_DIE, _OP_STOP, _OP_PING = 1, 2, 3, 4
# One call of receive() reads at most this many messages, so that a flood cannot stall the shim.
_BATCH = 1024
_FETCH_TIMEOUT_S = 0.5
_GROUP_SIGNAL_WINDOW_S = 0.02
_SI_KERNEL = 0x80
KEYS = frozenset({signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP})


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

    @property
    def is_from_key(self) -> bool:
        """Whether the signal came from a terminal key such as Ctrl-C, and so went to a whole process group."""
        return self.code == _SI_KERNEL and self.signo in KEYS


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
    """The shim's end of the socket pair to one deputy.  Call `close` when done; the deputy does not notice that."""

    def __init__(self, sock: socket.socket, pid: int) -> None:
        self._socket = sock
        self.pid = pid
        self._last_ping = self._last_pong = 0
        self._deferred_stop = 0
        self._buffered: list[ForwardedSignal] = []
        self.malformed = 0
        self.ended = False
        """Whether the deputy has exited. The descriptor then stays readable, but no more messages arrive."""

    @classmethod
    def open(cls, pid: int, deputy: Deputy) -> DeputyChannel:
        """Copy the shim's end of the channel out of the deputy. Raises ProcessGone, OSError (EBADF: not a deputy)."""
        try:
            pidfd = linux_calls.pidfd_open(pid)
        except ProcessLookupError as error:
            raise ProcessGone(pid) from error
        try:
            fd = raw_syscall(_SYS_PIDFD_GETFD, pidfd, deputy.shim_fd, 0)
        except ProcessLookupError as error:
            raise ProcessGone(pid) from error
        finally:
            os.close(pidfd)
        sock = socket.socket(fileno=fd)
        if sock.family != socket.AF_UNIX or sock.type != socket.SOCK_SEQPACKET:
            sock.close()
            raise OSError(f"descriptor {deputy.shim_fd} of process {pid} is not a deputy's channel")
        return cls(sock, pid)

    @classmethod
    def open_first(cls, pid: int, deputy: Deputy) -> DeputyChannel:
        """Open the channel of a new deputy and fetch its pending signals, before the body can have an effect.

        The kernel queues only one instance of a standard signal, so a stale one would absorb the next, which may be a
        reply to the body.
        """
        channel = cls.open(pid, deputy)
        if deputy.pending:
            channel.fetch()
        return channel

    def fileno(self) -> int:
        """Return the descriptor that is readable when signals have arrived. Call `receive` until it returns nothing."""
        return self._socket.fileno()

    @property
    def is_hung_up(self) -> bool:
        """Like `ended`, without reading the channel."""
        watch = select.poll()
        watch.register(self._socket, select.POLLHUP)
        return bool(watch.poll(0))

    def receive(self) -> list[ForwardedSignal]:
        """The signals that have arrived, oldest first. Malformed messages are counted and dropped."""
        buffered, self._buffered = self._buffered, []
        return buffered + self._read()

    def _read(self) -> list[ForwardedSignal]:
        found: list[ForwardedSignal] = []
        for _ in range(_BATCH):
            try:
                message = self._socket.recv(4096, socket.MSG_DONTWAIT)
            except BlockingIOError, InterruptedError:
                break
            except ConnectionResetError:  # it was killed with a command unread
                message = b""
            if not message:
                self.ended = True
                break
            if len(message) == _PONG_BYTES and message[:4] == struct.pack("=i", _OP_PING):
                self._last_pong = int.from_bytes(message[4:], "little")
            elif (forwarded := parse_signal(message)) is not None:
                found.append(forwarded)
            else:
                self.malformed += 1
        if self.ended or _has_sigcont(found):
            self._deferred_stop = 0
        elif self._deferred_stop and self._last_pong == self._last_ping:
            with contextlib.suppress(OSError):  # it has just been killed
                self.stop(self._deferred_stop)
        return found

    def exit(self, code: int) -> None:
        """Make the deputy exit with status `code` (0-255)."""
        if not 0 <= code <= 255:
            raise ValueError(f"exit status {code} is not in 0-255")
        self._send_order(_OP_EXIT, code)

    def die(self, signo: int, core_directory: str = "") -> None:
        """Make the deputy die of `signo`. If it can dump core in `core_directory`, its wait status reports a core."""
        self._send_order(_OP_DIE, _checked(signo), f"{core_directory}\0".encode() if core_directory else b"")

    def stop(self, signo: int) -> None:
        """Make the deputy stop by the default action of `signo`, so that its parent is notified.

        A SIGCONT that `receive` has not returned yet cancels the stop.  The deputy knows only of one since the last
        ping, so while a ping is unanswered, the command is kept here.
        """
        self._deferred_stop = 0
        if _has_sigcont(self._buffered):
            return
        if self._last_pong == self._last_ping:
            self._send_order(_OP_STOP, _checked(signo))
            return
        self._deferred_stop = _checked(signo)
        with contextlib.suppress(BlockingIOError):  # it has enough pings to answer
            self._send_ping()  # another reader of the channel may have taken the last answer

    def hand_over(self, fd: int) -> None:
        """Send a copy of the descriptor `fd` into the channel, for an injected recvmsg in the deputy to receive."""
        socket.send_fds(self._socket, [b"\0"], [fd], socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)

    def ping(self, timeout_s: float = scaled(5.0)) -> bool:
        """Ping the deputy and wait up to `timeout_s`; return False if it does not reply (it is stopped or gone).

        Signals that arrive meanwhile are buffered for `receive`.
        """
        self._send_ping()
        deadline = time.monotonic() + timeout_s
        while self._last_pong != self._last_ping:
            left = deadline - time.monotonic()
            if left <= 0 or not readable([self._socket], left):
                return False
            self._buffered += self._read()
        return True

    def fetch(self) -> bool:
        """Make the deputy forward all signals it has received; return False if it is stopped or gone.

        Blocks briefly. The signals are buffered for `receive` and do not make the descriptor readable.
        """
        # The deputy reads signals, then commands: a signal that arrives in between precedes the second reply.
        with contextlib.suppress(OSError):  # it has exited
            return state_of(self.pid) != "T" and self.ping(_FETCH_TIMEOUT_S) and self.ping(_FETCH_TIMEOUT_S)
        return False

    def pending(self) -> set[int]:
        """Call `fetch`, and return the numbers of the buffered signals."""
        return {buffered.signo for buffered in self._buffered} if self.fetch() else set()

    def has(self, signo: int) -> bool:
        """Whether `signo` is `pending`."""
        return signo in self.pending()

    def drop(self, signo: int) -> None:
        """Remove the first buffered signal with this number, if any."""
        found = next((buffered for buffered in self._buffered if buffered.signo == signo), None)
        if found is not None:
            self._buffered.remove(found)

    def close(self) -> None:
        """Close this end; the deputy keeps its own."""
        self._socket.close()

    def _send_ping(self) -> None:
        number = self._last_ping % _PING_MAX + 1
        self._send_command(_OP_PING, number)
        self._last_ping = number

    def _send_order(self, operation: int, argument: int, more: bytes = b"") -> None:
        """The deputy can be killed at any moment.  It then needs no order, and its pidfd tells the caller."""
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            self._send_command(operation, argument, more)

    def _send_command(self, operation: int, argument: int, more: bytes = b"") -> None:
        self._socket.send(struct.pack("=ii", operation, argument) + more, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)


def unread_signals(pid: int, deputy: Deputy) -> list[bytes]:
    """Return the siginfo of each signal that the deputy has taken from the kernel, and the shim has not read.

    The deputy must be stopped by ptrace.  A SIGCONT that the shim itself sent, to continue the deputy along with its
    body, is left out. Raises as DeputyChannel.open does.
    """
    with contextlib.closing(DeputyChannel.open(pid, deputy)) as channel:
        unread = filter(None, (*channel.receive(), parse_signal(take_unsent(pid, deputy.stack))))
    return [one.raw for one in unread if (one.signo, one.sender_pid) != (signal.SIGCONT, os.getpid())]


def take_from_all(channels: list[DeputyChannel], signo: int) -> bool:
    """If every one of these deputies has received `signo`, remove it from each channel and return True.

    Blocks briefly. Other signals are buffered for `receive` and do not make a descriptor readable.
    """
    deadline = time.monotonic() + _GROUP_SIGNAL_WINDOW_S  # a signal to a group reaches its members one by one
    while not all(channel.has(signo) for channel in channels):
        if time.monotonic() > deadline:
            return False
        time.sleep(_GROUP_SIGNAL_WINDOW_S / 20)
    for channel in channels:
        channel.drop(signo)
    return True


def _has_sigcont(signals: list[ForwardedSignal]) -> bool:
    return any(one.signo == signal.SIGCONT for one in signals)


def _checked(signo: int) -> int:
    if not 1 <= signo <= _SIGNO_MAX:
        raise ValueError(f"{signo} is not a signal")
    return signo
