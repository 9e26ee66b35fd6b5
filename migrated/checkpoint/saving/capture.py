"""Reads a frozen tree, as root, and turns it into frames.

The tree is traced only while its state is read, which takes milliseconds: it would die with its tracer.  Its memory is
copied while it is merely frozen, and the daemon thaws it if the shim dies then.
"""

import contextlib
import fcntl
import os
import socket
import stat
import time
from typing import Final

from msgspec.structs import replace

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.channels import JobChannels
from migrated.checkpoint.file.frames import PLACE, FrameWriter
from migrated.checkpoint.file.records import FILES_MAX, JobFate, NamelessFile, SavedJob
from migrated.checkpoint.saving.channels import capture_channels
from migrated.checkpoint.saving.linked_files import nameless_uses, unify_names
from migrated.checkpoint.saving.name_caches import replace_caches
from migrated.checkpoint.saving.obstacles import SavableTree, Unsavable, check_captured
from migrated.checkpoint.saving.pages import PageSender
from migrated.core.msgpack_paths import encode
from migrated.deputy.file_locks import read_file_locks
from migrated.inplace.displaced_watches import find_displaced
from migrated.inplace.sessions import read_relations
from migrated.inplace.snapshot import BodySnapshot, set_remaining_timeouts
from migrated.inplace.sparse_file import data_in
from migrated.linux.clock import uptimes_of_ns
from migrated.linux.cpuid import this_processor
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.procfs import innermost_id
from migrated.probe.maps import read_stat
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.probe.status import boot_id
from migrated.probe.thread_activity import until_asleep
from migrated.probe.timed_waits import Wait
from migrated.ptrace.amx import USES_AMX, has_amx, is_permitted
from migrated.ptrace.fd_state import find_shared
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.process_state import BodyState
from migrated.ptrace.sandboxes import outsiders, sandbox_reason
from migrated.ptrace.seize import release_all, seize_tree
from migrated.resources.cputime.counters import tree_usage
from migrated.resources.pipes.internal import read_pipes
from migrated.resources.unix.internal import read_sockets
from omprotocol import linux_calls
from omprotocol.errors import MosixError

_RESTARTER: Final = 1


class _FrozenSnapshot(BodySnapshot):
    """Stays attached even after a failure, so that the tree can be frozen again before it is released."""

    def release(self, kill: bool) -> None:
        for tracee in self._tracees:
            with contextlib.suppress(OSError, MosixError):
                tracee.put_back()


class CapturedTree:
    """The state of a frozen tree, which is frozen again afterwards.  The caller must call `close`.

    The constructor blocks, and raises Unsavable, another MosixError or OSError.
    """

    def __init__(
        self, tree: SavableTree, freezer: Freezer, waits: list[Wait], user: Credentials, *, with_cpu_time: bool
    ) -> None:
        self._channels = capture_channels(tree)
        _refuse_hidden_state(tree, freezer)
        snapshots = _take_snapshots(tree.pids, freezer)
        set_remaining_timeouts(snapshots, waits)
        self.states = states = {pid: snapshot.state for pid, snapshot in snapshots.items()}
        self._cache_pages = replace_caches(states)
        unify_names(states, user)
        self.job = _describe(tree, states, user, self._channels.links)
        self.job.cpu = tree_usage(tree.pids[0], {}) if with_cpu_time else {}
        check_captured(self.job, self._channels.links)
        self._nameless: list[int] = []
        try:
            self._open_nameless(states, user)
        except BaseException:
            self.close()
            raise

    def send(self, out: FrameWriter, pages: PageSender | None) -> None:
        """Write all that only root can read, or without `pages` only the description.  Blocks."""
        out.add(frames.FATE, JobFate.RAN_ON.value)
        out.add(frames.JOB, encode(self.job))
        if self._channels != JobChannels():
            out.add(frames.CHANNELS, encode(self._channels))
        if pages is not None:
            pages.send_rest(out)
            for place, page in self._cache_pages.items():
                out.add(frames.PAGES, PLACE.pack(*place), page)
            for file, fd in zip(self.job.nameless, self._nameless, strict=True):
                for offset, data in data_in(fd, 0, file.size):
                    out.add(frames.DATA, PLACE.pack(file.copy, offset), data)
        out.add(frames.END)

    def close(self) -> None:
        """Close the nameless files."""
        while self._nameless:
            os.close(self._nameless.pop())

    def _open_nameless(self, states: dict[int, BodyState], user: Credentials) -> None:
        links = {(name, inode): link for name, inode, link, _ in nameless_uses(states)}
        writable = {(name, inode) for name, inode, _, may_write in nameless_uses(states) if may_write}
        if len(links) > FILES_MAX:
            raise Unsavable(f"it has more than {FILES_MAX} deleted files")
        for (name, inode), link in links.items():
            self._nameless.append(fd := _open_as(user, link, name))
            status = os.fstat(fd)
            if status.st_nlink and (name, inode) in writable:
                raise Unsavable(f"it writes to {name}, which still has another name")
            if name.startswith("/memfd:") and fcntl.fcntl(fd, linux_calls.F_GET_SEALS) & ~linux_calls.F_SEAL_SEAL:
                raise Unsavable(f"{name} is sealed")
            mode = status.st_mode & 0o777
            self.job.nameless.append(NamelessFile(name, inode, status.st_size, mode, len(self.job.nameless)))


def _refuse_hidden_state(tree: SavableTree, freezer: Freezer) -> None:
    with outsiders() as outsider_for:
        outsider_for(tree.pids[0])
        why = sandbox_reason((lambda _: _RESTARTER) if tree.has_pid_namespace else outsider_for, tree.pids, freezer)
    _until_frozen(tree.pids, freezer)
    if not why and has_amx():
        why = USES_AMX if is_permitted(tree.pids, freezer) else why
        _until_frozen(tree.pids, freezer)
    if why:
        raise Unsavable(why.sentence)


def _take_snapshots(pids: list[int], freezer: Freezer) -> dict[int, BodySnapshot]:
    held = seize_tree(pids, freezer)
    snapshots: dict[int, BodySnapshot] = {}
    try:
        for pid, tracees in held.items():
            snapshots[pid] = _FrozenSnapshot(pid, held=tracees)
    finally:
        for snapshot in snapshots.values():
            snapshot.release(kill=False)
        freezer.refreeze()
        release_all([tracee for tracees in held.values() for tracee in tracees])
        _until_frozen(pids, freezer)
    if len(snapshots) < len(pids):
        raise Unsavable("one of its processes has just been killed")
    return snapshots


def _until_frozen(pids: list[int], freezer: Freezer) -> None:
    freezer.freeze()
    until_asleep(pids)


def _describe(tree: SavableTree, states: dict[int, BodyState], user: Credentials, channel_links: set[str]) -> SavedJob:
    found, files = tree.survey, {pid: state.files for pid, state in states.items()}
    states[found.facts.pid].kin = read_relations([*states, *found.zombies])
    find_shared(states)
    find_displaced(files, {pid: state.pid for pid, state in states.items()})
    has_sockets = any(file.kind == "socket" for entries in files.values() for file in entries)
    return SavedJob(
        command=found.facts.comm,
        uid=user.uid,
        gid=user.gid,
        host=socket.gethostname(),
        boot_id=boot_id(),
        time_ns=time.time_ns(),
        clocks_ns=uptimes_of_ns(found.facts.pid),
        processor=this_processor(),
        originals={one.facts.pid: one.facts.start_ticks for one in found.all_processes},
        states=list(states.values()),
        zombies={innermost_id(pid): read_stat(pid).exit_code for pid in found.zombies},
        pipes=read_pipes(files, tree.outer_links),
        sockets=read_sockets(files, tree.outer_links | channel_links, unix_sockets()) if has_sockets else [],
        outer=tree.outer,
        reads_stream=tree.reads_stream,
        locks=[replace(lock, pid=state.pid) for pid, state in states.items() for lock in read_file_locks(pid)],
    )


def _open_as(user: Credentials, link: str, name: str) -> int:
    """Only root can follow every `link`, but the user's rights must decide whether the file is read."""
    handle = os.open(link, os.O_PATH)
    try:
        if not stat.S_ISREG(os.fstat(handle).st_mode):
            raise Unsavable(f"{name} is not a regular file")
        with acting_as(user):
            return os.open(f"/proc/self/fd/{handle}", os.O_RDONLY)
    except PermissionError:
        raise Unsavable(f"its user may not read {name}") from None
    finally:
        os.close(handle)
