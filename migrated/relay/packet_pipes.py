"""Pipes in packet mode (O_DIRECT), which CRIU refuses to dump and whose packets it would merge.

Packet mode is switched off during a dump, and the packets are sent separately from the images.
"""

import contextlib
import ctypes
import fcntl
import os
from collections.abc import Iterator, Mapping

import msgspec

from migrated.core.errors import ProcessGone
from migrated.linux.libc import libc
from migrated.linux.syscalls import pidfd_getfd
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.tree import PIPES, Survey
from omprotocol import linux_calls

_SPLICE_F_NONBLOCK = 2
_READ_BYTES = 64 << 10


class PacketPipe(msgspec.Struct):
    """A descriptor in packet mode: its process, its number, and the pipe's packets if they move with the tree."""

    pid: int
    number: int
    packets: list[bytes]


def packet_pipes_at_home(found: Survey) -> list[PacketPipe]:
    """The packet-mode descriptors of a frozen tree at home, with the packets of pipes that are not relayed.

    Raises OSError.
    """
    seen = {entry.key for _, entry in found.relayed}
    return [
        pipe for one in found.all_processes for pipe in _of_process(one.facts.pid, one.facts.pid, one.descriptors, seen)
    ]


def packet_pipes_of(pids: Mapping[int, int]) -> list[PacketPipe]:
    """The packet-mode descriptors of a frozen tree on a host, whose relays have been emptied.

    `pids`: PID in the jail -> PID on this machine.  Raises OSError.
    """
    seen: set[str] = set()
    found = []
    for pid, host_pid in pids.items():
        with contextlib.suppress(ProcessGone):  # not part of the tree, which is frozen
            found += _of_process(pid, host_pid, read_descriptors(host_pid), seen)
    return found


def _of_process(pid: int, host_pid: int, descriptors: list[Descriptor], seen: set[str]) -> list[PacketPipe]:
    """The packet-mode descriptors of one process.  Skips the packets of pipes in `seen`, and adds to `seen`."""
    found = []
    for entry in descriptors:
        if entry.kind in PIPES and entry.flags & os.O_DIRECT:
            packets = [] if entry.key in seen else packets_in(f"/proc/{host_pid}/fd/{entry.fd}")[1]
            seen.add(entry.key)
            found.append(PacketPipe(pid=pid, number=entry.fd, packets=packets))
    return found


@contextlib.contextmanager
def without_packet_mode(pipes: list[PacketPipe], pids: Mapping[int, int]) -> Iterator[None]:
    """Switch packet mode off for the duration of the context.  Raises OSError, KeyError."""
    with _copies(pipes, pids) as copies:
        try:
            for fd in copies:
                _set_packet_mode(fd, False)
            yield
        finally:
            for fd in copies:
                _set_packet_mode(fd, True)


def restore_packets(pipes: list[PacketPipe], pids: Mapping[int, int]) -> None:
    """Restore packet mode and the packets in a restored tree that has not run yet.  Raises OSError, KeyError."""
    with _copies(pipes, pids) as copies:
        for pipe, fd in zip(pipes, copies, strict=True):
            _set_packet_mode(fd, True)
            if pipe.packets:
                _refill(f"/proc/self/fd/{fd}", pipe.packets)


@contextlib.contextmanager
def _copies(pipes: list[PacketPipe], pids: Mapping[int, int]) -> Iterator[list[int]]:
    with contextlib.ExitStack() as held:
        copies = []
        for pipe in pipes:
            pidfd = linux_calls.pidfd_open(pids[pipe.pid])
            held.callback(os.close, pidfd)
            copies.append(pidfd_getfd(pidfd, pipe.number))
            held.callback(os.close, copies[-1])
        yield copies


def _set_packet_mode(fd: int, wanted: bool) -> None:
    flags = fcntl.fcntl(fd, fcntl.F_GETFL)
    fcntl.fcntl(fd, fcntl.F_SETFL, flags | os.O_DIRECT if wanted else flags & ~os.O_DIRECT)


def packets_in(path: str) -> tuple[int, list[bytes]]:
    """The capacity of a pipe and its contents, as packets or chunks, without consuming them.  Raises OSError."""
    with contextlib.ExitStack() as held:
        source = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        held.callback(os.close, source)
        reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        held.callback(os.close, reader)
        held.callback(os.close, writer)
        size = fcntl.fcntl(source, fcntl.F_GETPIPE_SZ)
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, size)
        libc.tee(source, writer, ctypes.c_size_t(size), _SPLICE_F_NONBLOCK)  # fails when there is nothing
        return size, _read_all(reader)


def is_written_to(reader: int) -> bool:
    """Whether the pipe holds data or has a writer.  poll(2) cannot tell this before the first writer has come."""
    ends = os.pipe2(os.O_CLOEXEC)
    try:
        return bool(libc.tee(reader, ends[1], ctypes.c_size_t(1), _SPLICE_F_NONBLOCK))  # fails where it would wait
    finally:
        for end in ends:
            os.close(end)


def _read_all(reader: int) -> list[bytes]:
    packets = []
    with contextlib.suppress(BlockingIOError):
        while packet := os.read(reader, _READ_BYTES):
            packets.append(packet)
    return packets


def _refill(path: str, packets: list[bytes]) -> None:
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        _read_all(reader)
        writer = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            _set_packet_mode(writer, True)
            for packet in packets:
                os.write(writer, packet)
        finally:
            os.close(writer)
    finally:
        os.close(reader)
