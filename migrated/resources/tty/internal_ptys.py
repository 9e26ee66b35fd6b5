"""Pseudo terminals of which a family has the master itself: they travel with it, but not the sessions on them.

The deputies keep theirs, so that a homecoming in place need only give those the modes, the size and the unread bytes of
the body's.  Ends are told apart by number and name: the same descriptor must be the same end at home.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
import termios
from collections.abc import Iterable, Iterator, Mapping

from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.ptrace.process_state import OpenFile
from migrated.relay.termios import peer_of, push_input, read_state, take_input, write_modes, write_size
from migrated.resources.tty.messages import OwnTerminal

MASTERS = ("/dev/ptmx", "/dev/pts/ptmx")
_TIOCPKT, _TIOCGPKT = 0x5420, 0x80045438
_OFLAG = 1
_READ_BYTES = 65536


def take_own_terminals(pids: Iterable[int], groups: Mapping[int, int]) -> dict[str, OwnTerminal]:
    """Path of the slave -> state of each terminal whose master one of `pids`, which are stopped, holds; emptied.

    `groups`: their process groups as this machine counts them -> as they do themselves.  Raises ProcessVanished,
    OSError.
    """
    found: dict[str, OwnTerminal] = {}
    for pid in pids:
        for entry in read_descriptors(pid):
            if entry.kind == "master" and entry.terminal not in found:
                with _ends(pid, entry.fd) as (master, slave):
                    state, group = read_state(slave), groups.get(os.tcgetpgrp(master), 0)
                    found[entry.terminal] = OwnTerminal(state, group, _take_output(master), take_input(slave))
    return found


def fill_own_terminals(pid: int, terminals: Mapping[str, OwnTerminal]) -> None:
    """Put what was taken into the terminals whose masters `pid` holds.  Raises MosixError, OSError."""
    for entry in read_descriptors(pid):
        own = terminals.get(entry.terminal) if entry.kind == "master" else None
        if own is None:
            continue
        with _ends(pid, entry.fd) as (master, slave):
            write_size(master, own.state.size)
            if own.output:
                attributes = termios.tcgetattr(slave)
                attributes[_OFLAG] &= ~termios.OPOST
                termios.tcsetattr(slave, termios.TCSANOW, attributes)
                os.write(slave, own.output)
            push_input(slave, own.input)
            write_modes(slave, own.state)


def pair_own_terminals(at_home: Iterable[Descriptor], body: list[OpenFile], own: Iterable[str]) -> dict[str, int]:
    """The body's link of each end of an own terminal -> the original's descriptor for that end."""
    ours, slaves = {entry.fd: entry for entry in at_home}, set(own)
    pairs: dict[str, int] = {}
    for file in body:
        there = ours.get(file.fd)
        if there is not None and (
            (file.link in MASTERS and there.kind == "master") or (file.link in slaves and there.target == file.link)
        ):
            pairs.setdefault(file.link, file.fd)
    return pairs


@contextlib.contextmanager
def _ends(pid: int, number: int) -> Iterator[tuple[int, int]]:
    """Our copies of the master behind a descriptor of `pid` (opened anew it would be another one) and of its slave."""
    master = copy_descriptor(pid, number)
    try:
        slave = peer_of(master)
        try:
            yield master, slave
        finally:
            os.close(slave)
    finally:
        os.close(master)


def _take_output(master: int) -> bytes:
    """What was written to the slave and not read from the master."""
    (packets,) = struct.unpack("i", fcntl.ioctl(master, _TIOCGPKT, b"\0" * 4))
    waits = os.get_blocking(master)
    fcntl.ioctl(master, _TIOCPKT, struct.pack("i", 0))
    os.set_blocking(master, False)
    parts = []
    try:
        with contextlib.suppress(BlockingIOError):
            while part := os.read(master, _READ_BYTES):
                parts.append(part)
    finally:
        os.set_blocking(master, waits)
        fcntl.ioctl(master, _TIOCPKT, struct.pack("i", packets))
    return b"".join(parts)
