"""Internal pseudo terminals, whose master the tree holds.  They move with the tree, but sessions on them do not.

The deputies keep theirs, so a restore in place only copies the modes, the size and the unread data from the body's.
Ends are matched by descriptor number and name: a descriptor must be the same end at home.

They keep their numbers, up to 512.  A tree that has started a session on one while away can only come home.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
import termios
from collections.abc import Iterable, Iterator, Mapping

from migrated.linux.procfs import innermost_id
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.status import read_facts
from migrated.ptrace.process_state import OpenFile
from migrated.relay.termios import peer_of, push_input, read_state, take_input, write_modes, write_size
from migrated.resources.tty.messages import InternalTerminal

MASTERS = ("/dev/ptmx", "/dev/pts/ptmx")
_TIOCPKT, _TIOCGPKT = 0x5420, 0x80045438
_OFLAG = 1
_READ_BYTES = 65536


def take_internal_terminals(pids: Iterable[int], groups: Mapping[int, int]) -> dict[str, InternalTerminal]:
    """Empty the terminals whose masters the stopped `pids` hold, and return their states by slave path.

    `groups`: process group ID on this machine -> ID in the jail.  Raises ProcessVanished, OSError.
    """
    found: dict[str, InternalTerminal] = {}
    for pid in pids:
        for entry in read_descriptors(pid):
            if entry.kind == "master" and entry.terminal not in found:
                with _ends(pid, entry.fd) as (master, slave):
                    state, group = read_state(slave), groups.get(os.tcgetpgrp(master), 0)
                    found[entry.terminal] = InternalTerminal(state, group, _take_output(master), take_input(slave))
    return found


def terminals_of_leaders(pids: Iterable[int]) -> dict[int, str]:
    """The controlling terminals of the session leaders among `pids` in a jail, by their PIDs there."""
    leaders = [facts for facts in map(read_facts, pids) if facts.sid == facts.pid and facts.tty_device]
    return {innermost_id(one.pid): f"/dev/pts/{os.minor(one.tty_device)}" for one in leaders}


def fill_internal_terminals(pid: int, terminals: Mapping[str, InternalTerminal]) -> None:
    """Write saved states into the terminals whose masters `pid` holds.  Raises MosixError, OSError."""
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


def pair_internal_terminals(at_home: Iterable[Descriptor], body: list[OpenFile], own: Iterable[str]) -> dict[str, int]:
    """The body's link of each end of an internal terminal -> the deputy's descriptor for that end."""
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
    """Descriptors for a master of `pid` and for its slave.  The master is copied: reopening would create a new one."""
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
