"""Reads the `JobChannels` of a frozen job, as root.  Errors are Unsavable and OSError."""

import fcntl
import os
from collections.abc import Iterator

from migrated.checkpoint.file.channels import JobChannels, SavedFifo, SavedTerminal
from migrated.checkpoint.saving.bound_sockets import capture_sockets
from migrated.checkpoint.saving.obstacles import SavableTree, Unsavable, is_hung_up
from migrated.linux.procfs import innermost_id
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor
from migrated.probe.other_holders import is_held_elsewhere
from migrated.relay.packet_pipes import packets_in
from migrated.resources.tty.internal_ptys import read_internal_terminals
from migrated.resources.tty.messages import UnreadBytes
from migrated.resources.tty.unread_bytes import TIOCGPKT

_Descriptors = list[tuple[int, Descriptor]]


def capture_channels(tree: SavableTree) -> JobChannels:
    """Leaves all unread data where it is."""
    entries = [(one.facts.pid, entry) for one in tree.survey.all_processes for entry in one.descriptors]
    sockets = capture_sockets(tree.pids, tree.outer_links)
    return JobChannels(sockets, list(_fifos(entries, set(tree.pids))), list(_terminals(entries)))


def _fifos(entries: _Descriptors, pids: set[int]) -> Iterator[SavedFifo]:
    ends: dict[str, _Descriptors] = {}
    for pid, entry in entries:
        if entry.kind == "fifo":
            ends.setdefault(entry.key, []).append((pid, entry))
    for holders in ends.values():
        pid, entry = holders[0]
        if is_held_elsewhere(pids, {entry.target}, {(entry.device, entry.inode)}):
            raise Unsavable(f"descriptor {entry.fd} of process {pid} is a named pipe that leads out of the job")
        if any(end.flags & os.O_DIRECT for _, end in holders):
            raise Unsavable(f"descriptor {entry.fd} of process {pid} is a named pipe in packet mode")
        size_bytes, parts = packets_in(link := f"/proc/{pid}/fd/{entry.fd}")
        mode = os.stat(link).st_mode & 0o777
        yield SavedFifo(entry.target, entry.inode, mode, size_bytes, b"".join(parts), is_hung_up(pid, entry))


def _terminals(entries: _Descriptors) -> Iterator[SavedTerminal]:
    masters = [(pid, entry) for pid, entry in entries if entry.kind == "master"]
    opened = {entry.target for _, entry in entries}
    for pid, entry in masters:
        if entry.terminal not in opened or _is_in_packet_mode(pid, entry.fd):
            what = "a pseudo terminal that is in packet mode, or whose other end is not open"
            raise Unsavable(f"descriptor {entry.fd} of process {pid} is {what}")
    for path, terminal in read_internal_terminals({pid for pid, _ in masters}, {}).items():
        if terminal.unread != UnreadBytes(terminal.unread.output):  # only root could put it back
            raise Unsavable(f"its pseudo terminal {path} has input that the job has not read yet")
        holders = [(innermost_id(pid), entry.fd) for pid, entry in masters if entry.terminal == path]
        yield SavedTerminal(path, holders, terminal.state, terminal.unread.output)


def _is_in_packet_mode(pid: int, fd: int) -> bool:
    with open(copy_descriptor(pid, fd), "rb", buffering=0) as master:
        return any(fcntl.ioctl(master, TIOCGPKT, bytes(4)))
