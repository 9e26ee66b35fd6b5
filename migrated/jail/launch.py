"""Starts CRIU's restore so that the guest gets the right parent, session and process group.

CRIU restores the guest as its own sibling, in its own session and group.  Normally the subreaper starts CRIU and so
becomes the guest's parent.  If the parent at home was init but the session was another one, a *launcher* process in
that session starts CRIU instead.  The launcher exits at the post-restore barrier, and the guest is reparented to PID 1,
which is the subreaper in that case.
"""

import json
import os
import signal
import socket
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from migrated.core.page_runs import Run
from migrated.core.syscall_filter import watching, watching_memory
from migrated.criu.locate import CriuInstallation
from migrated.criu.restore import RestoreRequest, start_restore
from migrated.images.processes import tasks
from migrated.images.seccomp import NAME as GUESTS_FILTERS
from migrated.images.zombie_status import mark_high_statuses
from migrated.jail.ancestors import AncestorChain, fork_group_leader, start_session
from migrated.jail.messages import (
    ListenerOpened,
    send_event,
)
from migrated.linux import syscalls
from migrated.linux.fork_with_pid import fork_as, fork_clear_of, keep_clear_of
from migrated.linux.ipv6 import WITHOUT_IPV6
from migrated.linux.procfs import read_stat_line
from migrated.linux.seccomp_notify import filter_program, start_intercepted
from omprotocol.timeouts import scaled

_ADOPTION_LIMIT_S = scaled(20.0)


class Launch:
    """The subreaper's handle on a restore in progress."""

    def __init__(self, control: socket.socket, worker_pid: int, images_fd: int, holder_pid: int) -> None:
        self.control = control
        self.launcher_pipe: int | None = None  # closing this makes the launcher exit
        self._worker_pid = worker_pid
        self._images_fd = images_fd
        self._holder_pid = holder_pid

    def receive(self) -> dict[str, Any]:
        """Return the next message of the driver (criu/restore.py), or {} if it has ended."""
        raw = self.control.recv(4096)
        message = json.loads(raw) if raw else {}
        return message if isinstance(message, dict) else {}

    def hand_over(self, guest_pid: int) -> None:
        """Make the launcher, if any, exit, and wait until the guest is a child of PID 1.  Called at the barrier."""
        if self.launcher_pipe is None:
            return
        os.close(self.launcher_pipe)
        self.launcher_pipe = None
        end_s = time.monotonic() + _ADOPTION_LIMIT_S
        while _parent_of(guest_pid) != 1:
            if time.monotonic() > end_s:
                raise TimeoutError("the guest did not get its parent")
            os.sched_yield()

    def wait_for_worker(self) -> None:
        """Wait until CRIU has cleaned up after a failed or refused restore."""
        if self._worker_pid:
            try:
                os.waitpid(self._worker_pid, 0)
            except ChildProcessError:
                pass

    def close(self) -> None:
        """Release the descriptors and helper processes of a finished restore."""
        self.control.close()
        if self.launcher_pipe is not None:
            os.close(self.launcher_pipe)
        if self._images_fd >= 0:
            os.close(self._images_fd)
        if self._holder_pid:
            os.kill(self._holder_pid, signal.SIGKILL)


def launch(
    chain: AncestorChain,
    place: CriuInstallation,
    images_dir: str,
    keys: list[str],
    fds: list[int],
    taken: set[int],
    freeze_dir: str | None,
    *,
    heard: bool,
    stats: bool,
    polls: bool = False,
    watched_fds: Sequence[int] = (),
    watched_memory: Sequence[Run] = (),
    other_watches: bytes = b"",
) -> Launch:
    """Start CRIU to restore the guest of `chain`.

    The guest inherits `fds` under CRIU's `keys`.  Helper processes avoid the PIDs in `taken`.  `freeze_dir` is the
    guest's cgroup.  With `heard`, the supervisor intercepts system calls of the guest, such as those that send signals;
    for `stats` and `polls`, see `filter_program`.
    """
    spec = chain.spec
    joins = spec.pgid not in (0, spec.pid)
    request = RestoreRequest(
        images_dir=images_dir,
        keys=keys,
        fds=fds,
        process_group=spec.pgid if joins else None,
        foreground_tty_fd=chain.tty_fd if spec.ctty and spec.foreground and spec.sid != spec.pid else None,
        session_tty_fd=chain.tty_fd if spec.leads_terminal and len(tasks(images_dir)) > 1 else None,
        foreground_pgid=spec.pgid,
        personality=spec.personality,
        clocks_ahead_ns=spec.clocks_ahead_ns,
        freeze_dir=freeze_dir,
    )
    # CRIU cannot restore a guest's own seccomp filters on top of ours.
    heard = heard and not os.path.exists(os.path.join(images_dir, GUESTS_FILTERS))
    started_by = partial(_start, chain)
    if heard:
        calling = mark_high_statuses(images_dir)
        tree = [task for task in tasks(images_dir) if task.pid not in calling]
        members = [*(task.pid for task in tree), *(tid for task in tree for tid in task.threads if tid != task.pid)]
        future_pids = range(spec.children_from, spec.children_until)
        future_pids = range(
            max((pid + 1 for pid in calling if pid in future_pids), default=future_pids.start), future_pids.stop
        )
        intercepted = filter_program(members, future_pids, stats=stats, polls=polls, is_root=spec.uid == 0)
        watches = watching(watched_fds) + watching_memory(watched_memory) + other_watches
        program = (b"" if spec.has_ipv6 else WITHOUT_IPV6) + watches + intercepted
        started_by = partial(_start_intercepted, chain, program)
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    if chain.needs_launcher:
        started = Launch(ours, 0, -1, 0)
        started.launcher_pipe = _start_launcher(chain, request, place, theirs, taken, joins, started_by)
        theirs.close()
        return started
    holder = 0
    if joins and spec.pgid not in (1, spec.ppid, spec.sid):
        holder = fork_group_leader(spec.pgid)
    clear = partial(keep_clear_of, taken, spec.children_from)
    running = start_restore(request, place, theirs, clear, started_by, in_thread=True)
    theirs.close()
    return Launch(ours, running.worker_pid, running.images_fd, holder)


def _start_launcher(
    chain: AncestorChain,
    request: RestoreRequest,
    place: CriuInstallation,
    control: socket.socket,
    taken: set[int],
    joins: bool,
    started_by: Callable[[Callable[[], int]], int],
) -> int:
    """Fork the session leader and, below it, the launcher.  Returns the pipe whose closing ends the launcher."""
    spec = chain.spec
    reader, leash = os.pipe()
    leader = fork_as(spec.sid)
    if leader:
        os.close(reader)
        return leash
    try:
        os.close(leash)
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        start_session(chain)
        holder = fork_group_leader(spec.pgid) if joins and spec.pgid != spec.sid else 0
        if fork_clear_of(taken, spec.children_from)() == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            start_restore(request, place, control, partial(keep_clear_of, taken, spec.children_from), started_by)
            _wait_for_eof(reader)
            if holder:
                os.kill(holder, signal.SIGKILL)
            os._exit(0)
        syscalls.close_descriptors_except({0, 1, 2})
        while True:
            signal.pause()
    finally:
        os._exit(1)


def _start(chain: AncestorChain, start: Callable[[], int]) -> int:
    """Start CRIU and set what the guest is to inherit from it.

    There is no race: CRIU is idle until its driver, which is started later, sends a request.
    """
    worker = start()
    if chain.memory_group is not None:
        os.write(chain.memory_group, str(worker).encode())
    return worker


def _start_intercepted(chain: AncestorChain, program: bytes, start: Callable[[], int]) -> int:
    """Like `_start`, under a seccomp filter that passes system calls of CRIU's descendants to the supervisor."""

    def send_listener(listener: int) -> None:
        send_event(chain.sock, ListenerOpened(), [listener])

    return start_intercepted(partial(_start, chain, start), program, send_listener)


def _wait_for_eof(fd: int) -> None:
    """Block until the other end of the pipe is closed."""
    while os.read(fd, 1):
        pass


def _parent_of(pid: int) -> int:
    return read_stat_line(pid).ppid
