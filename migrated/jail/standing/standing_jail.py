"""The handle by which a supervisor (the standing shim) builds a standing jail and starts jobs in it.

The jobs share the jail's root file system, its empty network namespace, its IPC, UTS and time namespaces and its
limits.  Killing the supervisor kills the jail.
"""

import asyncio
import contextlib
import itertools
import logging
import os
import shutil
import signal
import socket
import threading
from collections.abc import Callable, Mapping
from typing import Final, Literal

import msgspec

from migrated.catch.description import JobOwner, ProgramStart
from migrated.jail.ancestors import fork_init
from migrated.jail.messages import (
    BuildFailed,
    JailEvent,
    LeaveParent,
    ProcOpened,
    RootMounted,
    event_from,
)
from migrated.jail.spec import MID_PATTERN, JailSpec
from migrated.jail.standing.init import run_standing_init
from migrated.jail.standing.job_cgroups import JobCgroups
from migrated.jail.standing.packets import JobSetting, encode_request, needs_launcher, tracked_descriptors
from migrated.jail.standing.placed_job import PlacedJob
from migrated.jail.standing.syscalls import placed_filter
from migrated.jail.standing.terminal import JobTerminal
from migrated.linux import private_uid, seqpacket, user_namespace
from migrated.linux.credentials import give_to
from migrated.linux.fs_syscalls import drop_unused_inodes
from migrated.linux.poll import readable
from omprotocol import linux_calls
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
BUILD_TIMEOUT_S: Final = scaled(30.0)
FORGET_AFTER_JOBS: Final = 256
"""Home keeps a record, and often a descriptor, of each file that this host's kernel knows.  The kernel would forget
none until memory is short, so it is made to forget the unused files each time that this many jobs have started."""
_SO_SNDBUFFORCE: Final = 32
_SMALL_PACKET_BYTES: Final = 1 << 16


class StandingJailSpec(msgspec.Struct, frozen=True, kw_only=True):
    """Describes a standing jail.  The fields other than `owner` and `for_compilers` are those of JailSpec."""

    mid: str
    work_dir: str
    owner: JobOwner
    hostname: str = ""
    domainname: str = ""
    clocks_ahead_ns: tuple[int, int] = (0, 0)
    mfs: str | None = None
    root: Literal["mfs", "bind"] = "mfs"
    for_compilers: bool = False


class StandingJail:
    """A standing jail.  Call `build` once, and always `kill` in the end.

    Creating it forks init, which is killed when the calling thread exits.  Raises ValueError, OSError.
    """

    def __init__(self, spec: StandingJailSpec) -> None:
        if not MID_PATTERN.fullmatch(spec.mid):
            raise ValueError("the id of the standing jail is not hexadecimal")
        self.spec = spec
        shared = msgspec.structs.asdict(spec)
        del shared["owner"], shared["for_compilers"]
        self._template = JailSpec(
            **shared, pid=0, ppid=0, pgid=0, sid=0, images_dir="", uid=spec.owner.uid, gid=spec.owner.gid
        )
        self._users_fd = user_namespace.open_new() if private_uid.chosen() else None
        self._sock, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self.init_pid = fork_init()
            if self.init_pid == 0:
                run_standing_init(self._template, theirs)
        self._init_pidfd = linux_calls.pidfd_open(self.init_pid)  # -1 after `kill` has succeeded
        self._sock.setblocking(False)
        self._cgroups: JobCgroups | None = None
        self._numbers = itertools.count()
        self.proc_fd = -1
        """After `build`: a /proc that shows the jail's PID namespace."""
        self.proc_covers: Mapping[str, str] = {}
        """Paths in each new job's /proc, and the paths that are mounted on them."""

    async def build(self, fuse_fd: int | None, on_mounted: Callable[[], None]) -> None:
        """Build the jail, and return when it can start jobs.  Raises MosixError.

        `on_mounted` must start the FUSE proxy for `fuse_fd`, which remains the caller's.
        """
        try:
            os.makedirs(os.path.join(self.spec.work_dir, "root"), 0o700, exist_ok=True)
            self._cgroups = JobCgroups(self.spec.mid)
            seqpacket.send(self._sock, {"cgroups": self._cgroups.limits.groups}, [] if fuse_fd is None else [fuse_fd])
            async with asyncio.timeout(BUILD_TIMEOUT_S):
                while isinstance(event := await self._next_event(), RootMounted | ProcOpened):
                    if isinstance(event, RootMounted):
                        on_mounted()
        except OSError as error:
            event = BuildFailed(str(error) or "it took too long")
        if isinstance(event, BuildFailed):
            text = f"No standing jail for user {self.spec.owner.uid}: {event.message}.  Its programs run at home."
            raise MosixError("no-jail", text)

    async def _next_event(self) -> JailEvent:
        loop, has_event = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._sock, has_event.set)
        try:
            await has_event.wait()
        finally:
            loop.remove_reader(self._sock)
        event, fds = seqpacket.receive(self._sock)
        if fds:
            (self.proc_fd,) = fds
        return event_from(event) if event else BuildFailed("its init has ended")

    def fileno(self) -> int:
        """A descriptor that, after `build`, becomes readable when the spawner and all jobs have died."""
        return self._sock.fileno()

    def start(
        self,
        start: ProgramStart,
        given: Mapping[int, int],
        children: range,
        terminal: JobTerminal | None = None,
        *,
        stats: bool = True,
        polls: bool = False,
        may_fork: bool = True,
        covers: Mapping[str, str] | None = None,
        watch: bytes = b"",
    ) -> PlacedJob:
        """Have a job prepared, up to `JailReady`.  Does not block.  Raises MosixError; the job then never runs.

        `given`: by the job's descriptor number, the caller's descriptors that it gets.  They remain the caller's.  The
        job's other files, devices and terminals are opened in the jail.  `children`: PIDs that are free at home.
        `stats`, `may_fork`: see `placed_filter`.  `covers`: more entries for `proc_covers`.  `watch`: the
        instructions to put before the job's filter.
        """
        cgroups = self._built()
        try:
            if start.owner != self.spec.owner:
                raise ValueError("the standing jail is another user's")
            cgroups.admit(start.limits)
            spec = self._spec_of(start, children, terminal)
            job = PlacedJob(spec, cgroups, start.attributes, tracked_descriptors(start, given))
        except (ValueError, OSError, MosixError) as error:
            raise _not_started(start, error) from error
        try:
            with job.spawner_ends() as (control, go_fd), cgroups.entrances(job.cgroup) as (cgroup_fd, tasks_fds):
                setting = JobSetting(
                    number=next(self._numbers),
                    children=children,
                    seccomp_filter=watch
                    + placed_filter(
                        start.pid,
                        children,
                        stats=stats,
                        polls=polls,
                        may_fork=may_fork,
                        for_compilers=self.spec.for_compilers,
                        is_root=start.owner.uid == 0,
                    ),
                    go_fd=go_fd,
                    cgroup_fd=cgroup_fd,
                    tasks_fds=tasks_fds,
                    given=given,
                    devpts_fd=terminal.devpts_fd if terminal else None,
                    users_fd=self._users_fd,
                    terminal_path=terminal.path if terminal else b"",
                    proc_covers={**self.proc_covers, **(covers or {})},
                )
                request, fds = encode_request(start, setting)
                _prepare_given(start, given)
                _send_request(job.sock, request, fds)
                if needs_launcher(start):
                    job.request(LeaveParent())
                socket.send_fds(self._sock, [bytes([start.pgid == 0])], [control])
        except (ValueError, OverflowError, OSError, MosixError) as error:
            job.kill()
            raise _not_started(start, error) from error
        if self.spec.root == "mfs" and (setting.number + 1) % FORGET_AFTER_JOBS == 0:
            threading.Thread(target=self._forget_unused, name="forget", daemon=True).start()
        return job

    def _forget_unused(self) -> None:
        """May wait for home."""
        try:
            drop_unused_inodes(f"/proc/{self.init_pid}/root")
        except OSError as error:
            if self._init_pidfd >= 0:
                _log.warning("guest.files_not_forgotten", extra={"why": str(error)})

    def _spec_of(self, start: ProgramStart, children: range, terminal: JobTerminal | None) -> JailSpec:
        return msgspec.structs.replace(
            self._template,
            pid=start.pid,
            ppid=start.ppid,
            pgid=start.pgid,
            sid=start.sid,
            start_ticks={start.pid: start.start_ticks},
            groups=list(start.owner.groups),
            ctty=terminal is not None and start.tty_device != 0,
            foreground=start.foreground_pgid == start.pgid,
            personality=start.attributes.personality,
            children_from=children.start,
            children_until=children.stop,
            limits=start.limits,
        )

    def hold(self) -> None:
        """Start to freeze all jobs, also those that are started later.  Raises OSError."""
        self._built().freezer.hold()

    def thaw(self) -> None:
        """Undo `hold`.  A job that was frozen by itself stays so.  Raises OSError."""
        self._built().freezer.thaw()

    @property
    def is_frozen(self) -> bool:
        """Whether `hold` has frozen all jobs."""
        return self._built().freezer.is_frozen

    def pids(self) -> list[int]:
        """The host PIDs of all jobs' processes."""
        return [pid for group in self._built().freezer.with_subgroups() for pid in group.members()]

    def _built(self) -> JobCgroups:
        assert self._cgroups is not None
        return self._cgroups

    def kill(self, timeout_s: float = scaled(20.0)) -> bool:
        """Kill everything in the jail and remove its directories.  Blocks; False on timeout.  Idempotent.

        If the home node may be gone, close the FUSE descriptor first, as for `Jail.kill`.
        """
        if self._init_pidfd < 0:
            return True
        if self._cgroups is not None:
            self._cgroups.freezer.kill_all()  # first, because killing init would let the jobs run a moment longer
        with contextlib.suppress(ProcessLookupError):
            linux_calls.pidfd_send_signal(self._init_pidfd, signal.SIGKILL)
        self._sock.close()
        if not readable([self._init_pidfd], timeout_s):
            return False
        with contextlib.suppress(ChildProcessError):  # an earlier attempt has reaped it
            os.waitid(linux_calls.P_PIDFD, self._init_pidfd, os.WEXITED)
        if self._cgroups is not None and not self._cgroups.remove(timeout_s):
            return False
        os.close(self._init_pidfd)
        self._init_pidfd = -1
        if self._users_fd is not None:
            os.close(self._users_fd)
        if self.proc_fd >= 0:
            os.close(self.proc_fd)
        shutil.rmtree(self.spec.work_dir, ignore_errors=True)
        return True


def _prepare_given(start: ProgramStart, given: Mapping[int, int]) -> None:
    """Give the caller's descriptors home's O_NONBLOCK, and its pipes to the user (see pipe_owners.py)."""
    for one in start.descriptors:
        if one.fd in given:
            os.set_blocking(given[one.fd], not one.flags & os.O_NONBLOCK)
            if one.kind == "pipe":
                give_to(given[one.fd], start.owner.uid, start.owner.gid)


def _send_request(sock: socket.socket, request: bytearray, fds: list[int]) -> None:
    """Queue the request in an empty socket, which does not block."""
    if len(request) > _SMALL_PACKET_BYTES:
        sock.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, len(request) + _SMALL_PACKET_BYTES)
    socket.send_fds(sock, [request], fds)


def _not_started(start: ProgramStart, error: Exception) -> MosixError:
    return MosixError("not-started", f"Process {start.pid} cannot start here and runs at home: {error}")
