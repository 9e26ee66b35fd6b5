"""Internal pseudo terminals, whose master the tree holds.  They move with the tree, but sessions on them do not.

The deputies keep theirs, so a restore in place only copies the modes, the size and the unread data from the body's.
CRIU would translate and echo that data again, so it dumps empty terminals, and the shims carry the data.
Ends are matched by descriptor number and name: a descriptor must be the same end at home.

They keep their numbers, up to 512.  A tree that has started a session on one while away can only come home.
"""

import contextlib
import os
from collections.abc import Iterable, Iterator, Mapping

from migrated.linux.poll import readable
from migrated.linux.procfs import innermost_id
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.status import read_facts
from migrated.ptrace.process_state import OpenFile
from migrated.relay.termios import peer_of, read_state, write_modes, write_size
from migrated.resources.tty.messages import InternalTerminal, TerminalContents, UnreadBytes
from migrated.resources.tty.unread_bytes import put_unread, take_unread

MASTERS = ("/dev/ptmx", "/dev/pts/ptmx")


def read_internal_terminals(pids: Iterable[int], groups: Mapping[int, int]) -> dict[str, InternalTerminal]:
    """The states of the terminals whose masters the stopped `pids` hold, by slave path.

    `groups`: process group ID on this machine -> ID in the jail.  Raises ProcessGone, OSError.
    """
    found: dict[str, InternalTerminal] = {}
    for pid in pids:
        for entry in read_descriptors(pid):
            if entry.kind == "master" and entry.terminal not in found:
                with _ends(pid, entry.fd) as (master, slave):
                    state, group = read_state(slave), groups.get(os.tcgetpgrp(master), 0)
                    put_unread(master, slave, unread := take_unread(master, slave))
                    found[entry.terminal] = InternalTerminal(state, group, unread)
    return found


@contextlib.contextmanager
def emptied_terminals(pids: Mapping[int, int]) -> Iterator[TerminalContents]:
    """Keep the internal terminals of a stopped tree empty, and yield what they held.  Raises ProcessGone, OSError.

    `pids`: PID in the tree -> PID on this machine.
    """
    entries = [(name, entry) for name, pid in pids.items() for entry in read_descriptors(pid)]
    masters = {entry.terminal: (name, entry.fd) for name, entry in entries if entry.kind == "master"}
    contents = []
    with contextlib.ExitStack() as held:
        for path, (name, fd) in masters.items():
            if any(entry.target == path for _, entry in entries) or _is_readable(pids[name], fd):
                master, slave = held.enter_context(_ends(pids[name], fd))
                if (unread := take_unread(master, slave)) != UnreadBytes():
                    held.callback(put_unread, master, slave, unread)
                    contents.append((name, fd, unread))
        yield TerminalContents(contents)


def refill_terminals(pids: Mapping[int, int], contents: TerminalContents) -> None:
    """Give the restored copy of a tree what `emptied_terminals` has yielded.  Raises OSError."""
    for name, fd, unread in contents.terminal_contents:
        with _ends(pids[name], fd) as (master, slave):
            put_unread(master, slave, unread)


def terminals_of_leaders(pids: Iterable[int]) -> dict[int, str]:
    """The controlling terminals of the session leaders among `pids` in a jail, by their PIDs there."""
    leaders = [facts for facts in map(read_facts, pids) if facts.sid == facts.pid and facts.tty_device]
    return {innermost_id(one.pid): f"/dev/pts/{os.minor(one.tty_device)}" for one in leaders}


def fill_internal_terminals(pid: int, terminals: Mapping[str, InternalTerminal]) -> None:
    """Replace the states of the terminals whose masters `pid` holds.  Raises MosixError, OSError."""
    for entry in read_descriptors(pid):
        own = terminals.get(entry.terminal) if entry.kind == "master" else None
        if own is None:
            continue
        with _ends(pid, entry.fd) as (master, slave):
            write_size(master, own.state.size)
            take_unread(master, slave)  # the body has had a copy
            write_modes(slave, own.state)
            put_unread(master, slave, own.unread)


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


def _is_readable(pid: int, number: int) -> bool:
    """False for a master whose slave has never been opened.  To open and close that would look like a hangup."""
    master = copy_descriptor(pid, number)
    try:
        return bool(readable([master], 0))
    finally:
        os.close(master)
