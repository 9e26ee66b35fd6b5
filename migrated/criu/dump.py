"""Dump a process tree with libcriu in a helper process, and correct the images.

Each dump has a helper (prefork.py) with a `criu swrk` as its child.  Neither is ever killed: CRIU's timeout bounds the
freezing, and closing the far end of the page stream ends the dump with an error.  A failed dump leaves the target as it
was.

With `page_server_fd`, one end of an AF_UNIX stream socketpair, all memory goes into that socket and none into the
images directory.  CRIU's page server protocol has replies, so relay both directions.  With `leave_memory` as well, CRIU
waits on the socket for page requests instead.  None is sent, and the dump ends when the far end is closed.
"""

import contextlib
import json
import os
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec

from migrated.core.errors import ProcessGone
from migrated.criu import libcriu
from migrated.criu.aborted_dump import WITHOUT_BREAKPOINTS, interrupted_threads, repeat_lost_stops
from migrated.criu.error import CriuError, failure, log_tail
from migrated.criu.kdat import ensure_kdat
from migrated.criu.locate import CriuInstallation, find_criu
from migrated.criu.prefork import PreforkedHelper
from migrated.criu.swrk import start_worker, worker_socketpair
from migrated.criu.syscall_overrides import overridden_syscalls, restricted_ids
from migrated.images.address_space import extend_reserved_ranges, forget_lone_vvar
from migrated.images.eventfd import mark_semaphores
from migrated.images.external_unix import forget_peers
from migrated.images.file_sizes import forget_sizes
from migrated.images.ghost_files import name_ghost_directories, randomize_ghost_ids
from migrated.images.hard_links import use_hard_links
from migrated.images.posix_timers import fire_lost_timers
from migrated.images.seccomp import forget_filter
from migrated.images.security_labels import forget_profiles
from migrated.images.split_pipes import renumber_write_ends
from migrated.images.syscall_restart import forget_finished_calls, restart_calls
from migrated.images.tcp import correct_windows, mark_established
from migrated.images.timerfd import rearm_timerfds
from migrated.images.user_namespace import forget_user_namespace
from migrated.linux import syscalls
from migrated.linux.process_title import set_title
from migrated.linux.seccomp_notify import is_jail_filter
from migrated.probe.reserved_memory import reserved_ranges
from migrated.probe.status import descendants, security_label

DEFAULT_GHOST_LIMIT_BYTES = 256 << 20
_DIED = {"ret": -1, "errno": 0, "function": "criu_local_dump"}


class DumpRequest(msgspec.Struct, kw_only=True):
    """What to dump and how.

    `pid` and all paths are as the caller sees them; caller and target share their mount, PID and network namespaces.
    """

    pid: int
    images_dir: str  # must exist; on a tmpfs
    freeze_cgroup: str | None = None  # the frozen cgroup that holds the whole tree; it is left frozen
    leave_running: bool = True
    external: list[str] = []  # "tty[rdev:dev]" (hex) and "unix[inode]", to be passed in again at the restore
    parted_pipes: dict[int, int] = {}  # see images/split_pipes.py
    page_server_fd: int | None = None
    leave_memory: bool = False  # private anonymous memory stays in the process: see images/pagemap.py
    unscanned: dict[int, list[tuple[int, int]]] = {}  # with leave_memory, ranges to skip: see syscall_overrides.py
    hidden_fds: dict[int, list[int]] = {}  # by PID, descriptors to leave out: see syscall_overrides.py
    hidden_mappings: dict[int, list[int]] = {}  # the same for the mappings that start at these addresses
    hold_fds: list[int] = []  # kept open by the helper while it may touch the target, e.g. a lock
    ghost_limit_bytes: int = DEFAULT_GHOST_LIMIT_BYTES
    link_remap: bool = True
    file_locks: bool = True
    shell_job: bool = True
    connections: bool = False  # dump TCP connections; otherwise they are not touched: see images/tcp.py
    has_private_uid: bool = False  # the target is in its jail's user namespace: see images/user_namespace.py
    timeout_s: int = 10  # CRIU's own: for freezing and collecting the tasks
    log_file: str = "dump.log"  # in images_dir
    log_level: int = 1  # errors only: every line costs a write

    @property
    def log_path(self) -> str:
        """The full name of CRIU's log."""
        return os.path.join(self.images_dir, self.log_file)


class DumpOutcome(msgspec.Struct, kw_only=True):
    """A finished dump."""

    images_dir: str
    duration_s: float


class RunningDump:
    """A dump in progress: wait until `result_fd` is readable, then call `collect`."""

    def __init__(self, request: DumpRequest, helper: PreforkedHelper) -> None:
        self.request = request
        self.pid = helper.pid
        self.result_fd = helper.fileno()
        self._helper = helper
        self._started_s = time.monotonic()
        helper.order(msgspec.json.encode(request), [*_stream(request), *request.hold_fds])

    def collect(self) -> DumpOutcome:
        """Wait for the dump and correct its images.  On CriuError the target is as it was before."""
        raw = self._helper.answer()
        result: dict[str, Any] = json.loads(raw) if raw else dict(_DIED)
        if result["ret"] >= 0:
            if self.request.connections:
                correct_windows(self.request.images_dir)
            else:
                mark_established(self.request.images_dir)
            if self.request.has_private_uid:
                forget_user_namespace(self.request.images_dir)
            renumber_write_ends(self.request.images_dir, self.request.parted_pipes)
            forget_peers(self.request.images_dir, _external_inodes(self.request.external))
            forget_sizes(self.request.images_dir)
            forget_lone_vvar(self.request.images_dir)
            randomize_ghost_ids(self.request.images_dir)
            name_ghost_directories(self.request.images_dir)
            forget_finished_calls(self.request.images_dir, self.request.pid)
            restart_calls(self.request.images_dir)
            rearm_timerfds(self.request.images_dir)
            mark_semaphores(self.request.images_dir)
            forget_filter(self.request.images_dir, is_jail_filter)
            forget_profiles(self.request.images_dir, map(security_label, _process_tree(self.request.pid)))
            fire_lost_timers(self.request.images_dir, self.request.pid)
            return DumpOutcome(images_dir=self.request.images_dir, duration_s=time.monotonic() - self._started_s)
        tail = log_tail(self.request.log_path)
        if result.get("message"):
            tail = tail or [str(result["message"])]
        what = f"dump process {self.request.pid}"
        raise failure(what, str(result["function"]), int(result["ret"]), int(result["errno"]), tail)


def dump_job(place: CriuInstallation) -> Callable[[bytes, list[int]], bytes]:
    """What the helper process of a dump does.  The kernel feature cache (kdat.py) must exist."""
    libcriu.load(place.library)

    def dump(order: bytes, fds: list[int]) -> bytes:
        set_title("dump")
        request = msgspec.json.decode(order, type=DumpRequest)
        if request.page_server_fd is not None:
            request.page_server_fd = fds[0]
        return json.dumps(_dump_here(request, place)).encode()

    return dump


def local_helper() -> PreforkedHelper:
    """Fork the helper for one dump with this node's CRIU.  Raises MosixError if there is none.

    The caller must send it a request or call its `dismiss`.
    """
    place = find_criu()
    ensure_kdat(place)
    return PreforkedHelper.start(dump_job(place))


def run_dump(request: DumpRequest, helper: PreforkedHelper | None = None) -> DumpOutcome:
    """Dump and block until done.  Raises CriuError if that fails, MosixError if there is no CRIU."""
    return RunningDump(request, helper or local_helper()).collect()


def start_dump(request: DumpRequest, place: CriuInstallation) -> RunningDump:
    """Start a dump and return at once.  The kernel feature cache (kdat.py) must exist."""
    return RunningDump(request, PreforkedHelper.start(dump_job(place)))


def _external_inodes(external: list[str]) -> set[int]:
    return {int(key[5:-1]) for key in external if key.startswith("unix[")}


def _stream(request: DumpRequest) -> list[int]:
    return [] if request.page_server_fd is None else [request.page_server_fd]


def _dump_here(request: DumpRequest, place: CriuInstallation) -> dict[str, object]:
    try:
        images_fd = os.open(request.images_dir, os.O_RDONLY | os.O_DIRECTORY)
        tree = _process_tree(request.pid)
        reserved = {pid: ranges for pid in tree if (ranges := reserved_ranges(pid))}
        with _criu_access(request, reserved):
            result = _run_worker(request, place, images_fd)
        if interrupted_threads(request.log_path):
            return dict(_DIED)
        extend_reserved_ranges(request.images_dir, reserved)
        use_hard_links(request.images_dir)  # not in `collect`: only the host's root may follow /proc/PID/map_files
        return {"ret": result}
    except CriuError as error:
        return {"ret": error.ret, "errno": error.errno, "function": error.function}
    except OSError as error:
        return {"ret": -1, "errno": error.errno or 0, "function": "dump", "message": str(error)}
    except ValueError as error:
        return {"ret": -1, "errno": 0, "function": "dump", "message": str(error)}


def _process_tree(pid: int) -> list[int]:
    """`pid` and its descendants.  Empty if it has exited, which CRIU then reports."""
    with contextlib.suppress(ProcessGone):
        return [pid, *descendants(pid)]
    return []


def _run_worker(request: DumpRequest, place: CriuInstallation, images_fd: int) -> int:
    ours, theirs = worker_socketpair()
    inherit = _stream(request)
    # By default CRIU reads each open file for a build id, even one that the user may no longer read.
    options = ["--file-validation", "filesize"]
    if request.page_server_fd is not None:
        use = "--lazy-pages" if request.leave_memory else "--page-server"
        options += [use, "--ps-socket", str(request.page_server_fd)]
    worker = start_worker(place, theirs, inherit, options, variables=WITHOUT_BREAKPOINTS)
    theirs.close()
    if request.page_server_fd is not None:
        os.close(request.page_server_fd)  # otherwise the far end never sees CRIU's death
    try:
        with libcriu.CriuRequest(libcriu.load(place.library), ours.detach()) as call:
            _set_options(call, request, images_fd)
            return call.perform("dump")
    finally:
        _reap(worker)


@contextlib.contextmanager
def _criu_access(request: DumpRequest, reserved: dict[int, dict[int, int]]) -> Iterator[None]:
    """Let CRIU read the target's limits and seccomp state.

    Uses syscall_overrides.py.  If the target has seccomp filters of its own, this process takes on the target's real
    user and group ids instead, where needed.
    """
    ids = restricted_ids((request.pid, *descendants(request.pid)))
    if ids is None:
        with overridden_syscalls(
            request.unscanned,
            request.hidden_fds,
            request.hidden_mappings,
            reserved,
            skips_links=request.leave_running,
            before_release=partial(repeat_lost_stops, request.log_path),
        ):
            yield
        return
    if syscalls.has_capability(syscalls.CAP_SYS_RESOURCE):
        yield
        return
    if request.freeze_cgroup:
        os.chmod(request.freeze_cgroup, 0o755)  # CRIU checks it with access(2), which uses the real uid
    os.setresgid(ids[1], 0, 0)
    os.setresuid(ids[0], 0, 0)
    yield


def _set_options(call: libcriu.CriuRequest, request: DumpRequest, images_fd: int) -> None:
    call.call("set_pid", request.pid)
    call.call("set_images_dir_fd", images_fd)
    call.call("set_log_file", request.log_file)
    call.call("set_log_level", request.log_level)
    call.call("set_leave_running", request.leave_running)
    call.call("set_shell_job", request.shell_job)
    call.call("set_file_locks", request.file_locks)
    call.call("set_link_remap", request.link_remap)
    call.call("set_ghost_limit", request.ghost_limit_bytes)
    call.call("set_timeout", request.timeout_s)
    call.call("set_manage_cgroups_mode", libcriu.CG_MODE_IGNORE)
    call.call("set_network_lock", libcriu.NETWORK_LOCK_SKIP)  # the caller holds back the packets of dumped connections
    call.call("set_tcp_skip_in_flight", True)
    call.call("set_tcp_established" if request.connections else "set_tcp_close", True)
    if request.freeze_cgroup:
        call.call("set_freeze_cgroup", request.freeze_cgroup)
    for key in request.external:
        call.call("add_external", key)


def _reap(pid: int) -> None:
    try:
        os.waitpid(pid, 0)
    except ChildProcessError:
        pass
