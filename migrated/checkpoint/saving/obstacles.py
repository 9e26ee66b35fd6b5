"""Finds what a checkpoint cannot hold.  Only reads.

A job must be able to move, since a restart is a restore in place.  But no deputy keeps its peers for it, so it must
also be complete in itself, except for its standard streams and its files.
"""

import contextlib
import errno
import os
import select
import socket
from collections.abc import Iterator
from pathlib import Path

from migrated.checkpoint.file.records import IDS_MAX, OuterDescriptor, SavedJob
from migrated.checkpoint.restarting.restarter_title import is_restarter_as_init
from migrated.core.deleted_suffix import DELETED
from migrated.core.login_rights import is_privileged
from migrated.core.reasons.staying import Why
from migrated.core.refusals import listed
from migrated.inplace.fd_diff import plan_descriptors
from migrated.inplace.shared_descriptions import first_holders
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.procfs import fdinfo_lines, innermost_id
from migrated.linux.syscalls import copy_descriptor
from migrated.memory.check import flag_reasons
from migrated.probe.fds import COUNTER, SET, SIGNALS, TIMER, Descriptor
from migrated.probe.paths import read_path
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.probe.tree import Survey
from migrated.ptrace.capabilities import credentials_of
from migrated.ptrace.process_state import BodyState
from migrated.resources.pools.semaphores.mappings import file_id, mapped_elsewhere, semaphores_of
from migrated.survey.check import survey
from omprotocol.errors import MosixError

_EVENTS = frozenset({COUNTER, SET, SIGNALS, TIMER, "anon_inode:[pidfd]"})
_PAIRED = "pipe", "unix"
_ONLY_AGAINST_MOVES = {
    one.code
    for one in (
        *(Why.FIFO, Why.OPENED_ANEW, Why.ABOUT_TO_LISTEN, Why.UNIX_DATAGRAMS, Why.PACKET_PAIR),
        *(Why.ABSTRACT_SELF_CONNECTION, Why.ABSTRACT_LISTENER),
    )
}
_YAMA, _ADMIN_ONLY = Path("/proc/sys/kernel/yama/ptrace_scope"), 2


class Unsavable(MosixError):
    """The job has something that a checkpoint cannot hold.  The message is a clause about "it"."""

    def __init__(self, why: str) -> None:
        super().__init__("not-saved", why, 255)


class SavableTree:
    """A tree in which a survey has found no obstacle for `user`.  The constructor raises Unsavable, ProcessGone."""

    def __init__(self, root: int, user: Credentials) -> None:
        self.survey = found = survey(root, for_save=True)
        self.pids = [one.facts.pid for one in found.all_processes]
        self.has_pid_namespace = is_restarter_as_init(found.facts.ppid)
        """Whether a restart has given it a PID namespace."""
        known = {Why.NAMESPACE(namespaces="PID and mount")} if self.has_pid_namespace else set()
        reasons = [reason for one in found.all_processes for reason in one.reasons if reason not in known]
        reasons = [reason for reason in reasons if reason.code not in _ONLY_AGAINST_MOVES]
        if reasons := list(dict.fromkeys(reasons)) or flag_reasons(self.pids):
            raise Unsavable(listed(reasons))
        self.outer_links = {
            entry.target for pid, entry in found.relayed if entry.kind not in _PAIRED or not is_hung_up(pid, entry)
        } - _named_channels(found)
        if why := next(_obstacles(found, user, self.outer_links), ""):
            raise Unsavable(why)
        self.outer, self.reads_stream = _standard_streams(found, self.outer_links)


def check_captured(job: SavedJob, channel_links: set[str]) -> None:
    """Raise Unsavable for what shows only in the state of a stopped tree.  `channel_links`: see `JobChannels`."""
    if len(job.ids) > IDS_MAX:
        raise Unsavable(f"it has more than {IDS_MAX} processes and threads")
    kin, inherited = job.states[0].kin, first_holders(job.states, {state.pid for state in job.states[1:]})
    if any(one.has_terminal and one.session != kin[job.pid].session for one in kin.values()):
        raise Unsavable("one of its processes has a terminal of its own")
    held = {*(one.link for one in job.pipes), *(one.link for one in job.sockets), *channel_links}
    outer = {(one.pid, one.fd) for one in job.outer}
    for state in job.states:
        _check_rights(state, job)
        if state.confined:
            raise Unsavable(state.confined[0])
        for file in state.files:
            if file.kind in ("pipe", "socket") and file.link not in held and (state.pid, file.fd) not in outer:
                raise Unsavable(f"the state of the {file.kind} at descriptor {file.fd} cannot be stored")
        given = {file.fd for file in state.files if file.kind != "anonymous" or (state.pid, file.fd) in inherited}
        if reasons := plan_descriptors([], state.files, {}, given).reasons:
            raise Unsavable(listed(reasons))


def _check_rights(state: BodyState, job: SavedJob) -> None:
    """The file shows all memory, so the kernel must be willing to let the user trace each thread."""
    if state.dumpable != 1:
        raise Unsavable(f"process {state.pid} has closed its memory to its user")
    for rights in (thread.rights for thread in state.threads):
        is_unusual = is_privileged(rights.permitted) if job.uid else rights.permitted != rights.bounding
        if is_unusual or (set(rights.uids), set(rights.gids), rights.securebits) != ({job.uid}, {job.gid}, 0):
            raise Unsavable(f"process {state.pid} has other ids or capabilities than its user")


def _obstacles(found: Survey, user: Credentials, outer_links: set[str]) -> Iterator[str]:
    with contextlib.suppress(FileNotFoundError):
        if user.uid and int(_YAMA.read_text()) >= _ADMIN_ONLY:
            yield "kernel.yama.ptrace_scope closes the memory of processes to their users"
    pids = {one.facts.pid for one in found.all_processes}
    if mapped_elsewhere(pids, {file_id(line) for pid in pids for line in semaphores_of(pid)}, found.facts.ppid):
        yield "it shares a named semaphore with a process outside the job"
    for one in found.all_processes:
        pid = one.facts.pid
        if not credentials_of(pid, 0).belong_to(user.uid, user.gid):
            yield f"process {pid} has other ids or capabilities than this command"
        if read_path(f"/proc/{pid}/cwd").endswith(DELETED):
            yield f"the working directory of process {pid} has been removed"
        for entry in one.descriptors:
            if entry.target not in outer_links and (what := _lacking(pid, entry, user)):
                yield f"descriptor {entry.fd} of process {pid} is {what}"


def _lacking(pid: int, entry: Descriptor, user: Credentials) -> str:
    if entry.flags & os.O_ASYNC:
        return "set to raise SIGIO"
    match entry.kind:
        case "anon" if entry.target not in _EVENTS:
            return entry.target
        case "directory" if entry.target.endswith(DELETED):
            return "a removed directory"
        case "file" | "deleted" if any(" LEASE " in line for line in fdinfo_lines(pid, entry.fd)):
            return "a file with a lease"
        case "file" | "directory" if not entry.target.startswith("/proc/") and not _may_reopen(entry, user):
            return f"{entry.target}, which its user may not open"
        case "device":
            return "a device"
        case "fifo" if os.stat(f"/proc/{pid}/fd/{entry.fd}").st_uid != user.uid:
            return "a named pipe of another user"
    return ""


def _may_reopen(entry: Descriptor, user: Credentials) -> bool:
    with acting_as(user):
        return os.access(entry.target, os.R_OK | (os.W_OK if entry.access else 0), effective_ids=True)


def _named_channels(found: Survey) -> set[str]:
    """The links of the FIFOs and unix sockets that a move relays because other processes could reach them by name."""
    links = {entry.inode: entry.target for _, entry in found.relayed if entry.kind == "unix"}
    sockets = {inode: one for inode, one in unix_sockets().items() if inode in links} if links else {}
    named = {inode for inode, one in sockets.items() if one.listens or (one.name and one.type == socket.SOCK_DGRAM)}
    fifos = {entry.target for _, entry in found.relayed if entry.kind == "fifo"}
    return fifos | {links[inode] for inode, one in sockets.items() if inode in named or one.peer in named}


def is_hung_up(pid: int, entry: Descriptor) -> bool:
    """Whether the other end of a pipe or socket pair has been closed, as by an earlier program of a pipeline."""
    try:
        end, events = copy_descriptor(pid, entry.fd), select.poll()
    except OSError as error:
        if error.errno != errno.EBADF:
            raise
        return True  # the job is running, and has closed this end since the survey
    try:
        events.register(end, 0)
        return bool(events.poll(0))
    finally:
        os.close(end)


def _standard_streams(found: Survey, outer_links: set[str]) -> tuple[list[OuterDescriptor], bool]:
    """Say for each outer descriptor which standard stream it is, and whether one of them is input that a restart lacks.

    The first process that has it as a standard descriptor decides.
    """
    outer = [(one.facts.pid, entry) for one in found.all_processes for entry in one.descriptors]
    outer = [(pid, entry) for pid, entry in outer if entry.target in outer_links]
    deciders: dict[str, int] = {}
    links: dict[int, str] = {}
    for pid, entry in outer:
        if entry.fd <= 2 and deciders.setdefault(entry.target, pid) == pid:
            links.setdefault(entry.fd, entry.target)
    result, reads_stream = [], False
    for pid, entry in outer:
        fitting = {os.O_RDONLY: (0,), os.O_WRONLY: (1, 2)}.get(entry.access, (1, 2, 0))
        streams = [stream for stream in fitting if links.get(stream) == entry.target]
        if not streams:
            raise Unsavable(f"descriptor {entry.fd} of process {pid} leads out of the job, and is no standard stream")
        stream = entry.fd if entry.fd in streams else streams[0]
        result.append(OuterDescriptor(innermost_id(pid), entry.fd, stream))
        reads_stream |= stream == 0 and entry.kind != "tty"
    return result, reads_stream
