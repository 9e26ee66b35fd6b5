"""Turns a checkpoint into a child of this process: forks a deputy with the old PID, and restores the tree in place.

Every call is made with the user's rights, so the kernel judges whatever the file asks for.
"""

import contextlib
import errno
import fcntl
import os
import signal
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from migrated.checkpoint.file.frames import damaged
from migrated.checkpoint.file.reader import CheckpointFile
from migrated.checkpoint.file.records import SavedJob
from migrated.checkpoint.restarting.new_channels import NewChannels
from migrated.checkpoint.restarting.new_paths import NewPaths
from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.file_locks import FileLock
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.refusals import listed
from migrated.deputy.create import Deputy, make_deputies
from migrated.deputy.file_locks import set_lock
from migrated.deputy.stops import BodyStop
from migrated.inplace.new_children import NewChildren
from migrated.inplace.restore_process import InPlaceRestore
from migrated.inplace.restore_threads import next_id
from migrated.inplace.restore_tree import TreeRestore
from migrated.inplace.shared_descriptions import first_holders
from migrated.linux import syscalls
from migrated.linux.credentials import Credentials
from migrated.memory.deferred_writes import DeferredWrites
from migrated.memory.process_vm import ProcessMemory
from migrated.ptrace.capabilities import credentials_of
from migrated.ptrace.fd_state import read_limits
from migrated.ptrace.process_state import BodyState
from migrated.resources.cputime.account import write_account
from migrated.resources.cputime.counters import accounts_for
from migrated.resources.pipes.internal import RecreatedPipes
from migrated.resources.unix.internal import RecreatedSockets
from omprotocol.errors import MosixError

_AS_WE_ARE: Final = Credentials(0, 0)
"""For these, `acting_as` changes nothing."""
_NO_DIRECTORY: Final = Path(os.devnull, "none")
"""The sockets that have a name to bind are left to `NewChannels`."""
_FORKS: Final = 20
_THREADS_MAX: Final = 4
"""For the memory.  They read the file in turns, which is about a quarter of their work."""
_OF_THE_JOB: Final = os.O_CLOEXEC | os.O_NONBLOCK


class _LockingRestore(InPlaceRestore):
    """Takes the locks anew, since nobody has kept them."""

    locks: Sequence[FileLock] = ()

    def take_locks(self) -> None:
        for lock in self.locks:
            try:
                set_lock(self.held, self.deputy.stack, lock)
            except OSError as error:
                if error.errno not in (errno.EAGAIN, errno.EACCES):
                    raise
                path = os.readlink(f"/proc/{self.pid}/fd/{lock.fd}")
                raise MosixError("locked", f"another process holds its lock on {path}") from None


def restore_job(
    checkpoint: CheckpointFile,
    streams: Sequence[int],
    new_paths: NewPaths,
    on_pages: Callable[[int], None],
    commit: Callable[[], None],
) -> None:
    """Restore the job, with `streams` as its standard descriptors, and let it run.

    `on_pages` gets the bytes of memory written so far.  `commit` is called when only it can still fail, before the job
    has run an instruction.  After any exception no process of the job is left.
    """
    job = checkpoint.job
    _adopt(job)
    with contextlib.ExitStack() as held:
        _fork_root(job.pid, leads_session=job.states[0].kin[job.pid].session == job.pid)
        children = held.enter_context(contextlib.closing(NewChildren()))
        try:
            deputies = make_deputies([job.pid], None)
            try:
                children.create_deputies(job.states[0].kin.keys() - {job.pid}, job.states[0].kin, deputies)
            except InPlaceRestoreFailed as error:
                raise _id_taken(error.why) from None
            with contextlib.ExitStack() as ends:
                restore = _plan(
                    job, deputies | children.deputies, children, _injected_fds(checkpoint, streams, new_paths, ends)
                )
                restore.begin()
                _write_pages(checkpoint, restore, on_pages)
                children.end_stand_ins(restore.held)
                for pid, account in accounts_for(job.pid, job.cpu).items():
                    if pid in restore.held:
                        write_account(restore.held[pid], pid, account, may_hook=True)

                def before_running() -> None:
                    ends.close()
                    commit()

                restore.finish(before_running)
        except BaseException as error:
            for pid in (job.pid, *children.deputies):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            if isinstance(error, InPlaceRestoreFailed) and WhyNotBack.THREAD_ID_TAKEN.is_among([error.why]):
                raise _id_taken(error.why) from None
            raise


def _id_taken(why: str) -> MosixError:
    """After this error `mosrun` tries again, and the job gets a PID namespace if the id is still taken."""
    return MosixError("id-taken", f"{why}; try again")


def _write_pages(checkpoint: CheckpointFile, restore: TreeRestore, on_pages: Callable[[int], None]) -> None:
    """The job has all its ids by now, so the threads cannot take one."""
    deputies, written_bytes, counting = restore.deputies, 0, threading.Lock()
    deferred = DeferredWrites()
    with contextlib.ExitStack() as opened:
        memories = {pid: opened.enter_context(ProcessMemory(pid, defer=deferred.add)) for pid in deputies}

        def write(pid: int, address: int, data: memoryview) -> None:
            nonlocal written_bytes
            end = address + len(data)
            if pid not in deputies or any(address < high and low < end for low, high in deputies[pid].own_ranges):
                raise damaged(f"the pages at {address:#x} are not those of process {pid}")
            # `write` first reads at the first run.  In new memory that would cost the job a huge page.
            memories[pid].write([(deputies[pid].code, 0), (address, len(data))], data)
            with counting:
                on_pages(written_bytes := written_bytes + len(data))

        checkpoint.pass_pages(write, min(_THREADS_MAX, len(os.sched_getaffinity(0))))
    deferred.complete()


def _adopt(job: SavedJob) -> None:
    """Give the job this process as its parent, and this process's session, rights and hard limits."""
    kin = job.states[0].kin
    old = kin[job.pid]
    session = job.pid if old.session == job.pid else os.getsid(0)
    for pid, one in kin.items():
        kin[pid] = replace(
            one,
            parent=os.getpid() if pid == job.pid else one.parent,
            group=job.pid if one.group == old.group else one.group,
            session=session if one.session == old.session else one.session,
            has_terminal=False,
        )
    own, limits = credentials_of(os.getpid(), 0), read_limits(os.getpid())
    for state in job.states:
        state.filters, state.ceilings = 0, {}
        state.limits = {number: (soft, min(hard, limits[number][1])) for number, (soft, hard) in state.limits.items()}
        for thread in state.threads:
            was = thread.rights
            thread.rights = replace(
                own,
                inheritable=own.inheritable & was.inheritable,
                ambient=own.ambient & was.ambient,
                permitted=own.permitted & was.permitted,
                effective=own.effective & was.effective,
                bounding=own.bounding & was.bounding,
                no_new_privs=own.no_new_privs | was.no_new_privs,
            )


def _fork_root(pid: int, *, leads_session: bool) -> None:
    """Return when a child with this PID waits, without descriptors, in a process group of its own."""
    for _ in range(_FORKS):
        reader, writer = os.pipe()
        with next_id(pid):
            if (child := os.fork()) == 0:
                _wait_as_root(pid, leads_session=leads_session)
        os.close(writer)
        os.read(reader, 1)
        os.close(reader)
        if child == pid:
            return
        os.waitpid(child, 0)
    raise _id_taken(f"its process id {pid} has just been taken")


def _wait_as_root(pid: int, *, leads_session: bool) -> None:
    try:
        syscalls.set_parent_death_signal(signal.SIGKILL)
        if leads_session:
            os.setsid()
        else:
            os.setpgid(0, 0)
        syscalls.close_descriptors_except(set())
        while os.getpid() == pid:
            signal.pause()
    finally:
        os._exit(0)


def _injected_fds(
    checkpoint: CheckpointFile, streams: Sequence[int], new_paths: NewPaths, ends: contextlib.ExitStack
) -> dict[int, dict[int, int]]:
    """By PID and descriptor, what to put there of this process's descriptors."""
    job = checkpoint.job
    channels = ends.enter_context(contextlib.closing(NewChannels(checkpoint.channels, new_paths)))
    channels.create()
    pipes = ends.enter_context(contextlib.closing(RecreatedPipes(job.pipes, _AS_WE_ARE)))
    sockets = ends.enter_context(contextlib.closing(RecreatedSockets(job.sockets, _AS_WE_ARE, _NO_DIRECTORY)))
    outer = {(one.pid, one.fd): streams[one.stream] for one in job.outer}

    def injected_fds_of(state: BodyState) -> dict[int, int]:
        injected_fds = {}
        for file in state.files:
            if (stream := outer.get((state.pid, file.fd))) is not None:
                injected_fds[file.fd] = stream
                file.flags = fcntl.fcntl(stream, fcntl.F_GETFL) | file.flags & _OF_THE_JOB
            else:
                for end in (pipes.end_of(file), sockets.end_of(file), channels.end_of(state.pid, file)):
                    if end is not None:
                        injected_fds[file.fd] = end
        return injected_fds

    return {state.pid: injected_fds_of(state) for state in job.states}


def _plan(
    job: SavedJob, deputies: dict[int, Deputy], children: NewChildren, injected_fds: dict[int, dict[int, int]]
) -> TreeRestore:
    kin, inherited = job.states[0].kin, first_holders(job.states, children.deputies)
    restores: dict[int, InPlaceRestore] = {}
    for state in job.states:
        pid = state.pid
        shared = {file.fd: inherited[pid, file.fd] for file in state.files if (pid, file.fd) in inherited}
        restores[pid] = one = _LockingRestore(pid, deputies[pid], state, {}, injected_fds[pid], inherited=shared)
        one.locks = [lock for lock in job.locks if lock.pid == pid]
    ended = {pid: (deputies[pid], status) for pid, status in job.zombies.items()}
    stops = {state.pid: BodyStop(state.stop_signal, kin[state.pid].is_stop_told, False) for state in job.states}
    restore = TreeRestore(restores, ended, kin, children.ancestors, stops)
    if reasons := restore.plan():
        if WhyNotBack.THREAD_ID_TAKEN.is_among(reasons):
            raise _id_taken(listed(reasons))
        raise MosixError("not-restarted", listed(reasons))
    return restore
