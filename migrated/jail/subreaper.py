"""The subreaper: the guest's parent in the jail.  It restores and dumps the guest, signals it and reports on it.

One loop watches the socket to the supervisor (the guest shim), SIGCHLD and the CRIU helpers.  The guest's exit, stops
and continuations are collected with waitid only after the restore has finished, so none is lost and none that CRIU
causes is reported.  When the supervisor closes the socket, the subreaper exits, and the jail with it.  messages.py
defines the requests and events.
"""

import encodings.ascii  # noqa: F401 - as resource
import os
import resource  # noqa: F401 - os.wait4 imports it, and in the jail nothing can be imported
import signal
import socket
import traceback

import msgspec

from migrated.core.reasons.staying import Why
from migrated.criu.dump import DumpRequest, RunningDump
from migrated.criu.error import CriuError, log_tail, plain_reason
from migrated.criu.locate import CriuInstallation
from migrated.criu.prefork import PreforkedHelper
from migrated.criu.restore import GO, LOG_FILE, REFUSE
from migrated.images import processes
from migrated.images.eventfd import make_semaphores
from migrated.images.external_tty import forget_terminal_session
from migrated.images.ghost_files import relocate_ghosts
from migrated.images.pending_sigcont import take_pending_sigcont
from migrated.images.pty import make_masters
from migrated.jail import rootfs
from migrated.jail.ancestors import AncestorChain
from migrated.jail.devpts import external_key, open_masters
from migrated.jail.launch import Launch, launch
from migrated.jail.messages import (
    AbortRestore,
    BarrierReached,
    BodyDumped,
    BodyRestored,
    DeliverSignal,
    DumpBody,
    DumpFailed,
    GroupSignaled,
    JailEvent,
    JailReady,
    JailRequest,
    KillBody,
    LastId,
    LeaveParent,
    MarkRequests,
    MemoryMapped,
    QueueSignal,
    QuitJail,
    ReleaseBody,
    ReportLastId,
    ReportOffsets,
    RequestRefused,
    RestoreAborted,
    RestoreBody,
    RestoreFailed,
    RootContinued,
    RootStopped,
    SetForeground,
    SetLastId,
    TrackedOffsets,
    request_from,
    root_ended,
    send_event,
    tag_of,
)
from migrated.jail.pipe_owners import chown_pipes
from migrated.linux import seqpacket, syscalls
from migrated.linux.fork_with_pid import keep_clear_of
from migrated.linux.poll import readable
from omprotocol.errors import MosixError

_OUTSIDE, _RESTORING, _BARRIER, _RELEASED, _RUNNING, _DEAD = (
    "outside",
    "restoring",
    "gate",
    "released",
    "running",
    "dead",
)
_FAULTS = {signal.SIGKILL, signal.SIGSTOP, signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGTRAP}


class Subreaper:
    """The subreaper's state and main loop.  Runs in the process whose PID is the guest's PPID."""

    def __init__(self, chain: AncestorChain, place: CriuInstallation, images_dir: str, work_dir: str) -> None:
        self.chain = chain
        self.spec = chain.spec
        self.place = place
        self.images_dir = images_dir
        self.work_dir = work_dir
        self.state = _OUTSIDE
        self._launch: Launch | None = None
        self._dump: tuple[RunningDump, str] | None = None
        self._track: dict[str, int | tuple[int, int]] = {}
        self._tracked: dict[str, int] = {}
        self._held_signals: list[DeliverSignal | QueueSignal] = []
        self._taken: set[int] = set()
        self._helpers: set[int] = set()
        self._refused = False
        self._turn = 0
        if chain.handover is not None:
            handed_over, fds = chain.handover
            self.state = _RUNNING
            self._tracked = dict(zip(handed_over["tracked"], fds, strict=True))
            self._helpers, self._taken, self._turn = (
                set(handed_over["helpers"]),
                set(handed_over["taken"]),
                handed_over["turn"],
            )

    def run(self) -> None:
        """Serve requests until the supervisor sends `QuitJail` or closes the socket."""
        reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        for signo in signal.valid_signals() - _FAULTS:
            # A guest that runs as root may send its parent any signal.  Use a handler, since CRIU would inherit
            # SIG_IGN.
            if signo == signal.SIGCHLD or signal.getsignal(signo) == signal.SIG_DFL:
                signal.signal(signo, lambda *_: None)
        signal.set_wakeup_fd(writer)
        if self.chain.handover is None:
            self._send_ready()
        else:
            self._reap()  # a stopped guest gets SIGHUP as soon as it is orphaned; that SIGCHLD came before the handler
        sock = self.chain.sock
        while True:
            watched = [reader, sock.fileno()]
            if self._launch is not None:
                watched.append(self._launch.control.fileno())
            if self._dump is not None:
                watched.append(self._dump[0].result_fd)
            ready = readable(watched)
            if reader in ready:
                os.read(reader, 4096)
            if self._launch is not None and self._launch.control.fileno() in ready:
                self._on_driver(self._launch)
            if self._dump is not None and self._dump[0].result_fd in ready:
                self._on_dump_end(*self._dump)
            self._reap()
            if sock.fileno() in ready:
                message, fds = seqpacket.receive(sock)
                if message is None:
                    os._exit(0)
                try:
                    self._on_request(request_from(message), fds)
                except (OSError, ValueError, KeyError, MosixError, msgspec.ValidationError) as error:
                    self._send_event(RequestRefused(str(error), op=str(message.get("op"))))
                finally:
                    for fd in fds:
                        os.close(fd)
                self._reap()

    def _send_ready(self) -> None:
        chain = self.chain
        key = external_key(chain.tty_fd) if chain.tty_fd is not None else None
        masters = [] if chain.tty_master is None else [chain.tty_master]
        send_event(chain.sock, JailReady(os.getpid(), key), masters)
        for fd in masters:
            os.close(fd)  # leave the supervisor the only copy, so that closing it hangs up the terminal
        chain.tty_master = None

    def _on_request(self, request: JailRequest, fds: list[int]) -> None:
        match request:
            case RestoreBody():
                self._restore(request, fds)
            case ReleaseBody() if self._launch is not None and self.state == _BARRIER:
                self.state = _RELEASED
                self._launch.control.send(GO)
            case AbortRestore() if self._launch is not None:
                self._refused = True
                self._launch.control.send(REFUSE)
            case DeliverSignal() | QueueSignal():
                if self.state == _RUNNING or (self.state == _DEAD and request.pid not in (None, self.spec.pid)):
                    self._signal(request)
                elif self.state != _DEAD:
                    self._held_signals.append(request)
                if isinstance(request, DeliverSignal) and request.group:
                    self._send_event(GroupSignaled())
            case MarkRequests():
                pass
            case DumpBody():
                self._start_dump(request, fds)
            case ReportOffsets():
                self._send_event(TrackedOffsets(self._offsets()))
            case ReportLastId():
                self._send_event(LastId(int(os.pread(self.chain.counter_fd, 16, 0))))
            case SetLastId(value=value):
                os.pwrite(self.chain.counter_fd, b"%d" % value, 0)
            case SetForeground() if self.spec.leads_terminal:
                pass  # a session leader manages the foreground group itself
            case SetForeground() if self.chain.tty_fd is not None:
                os.tcsetpgrp(self.chain.tty_fd, self.spec.pgid if request.value else self.spec.sid)
            case LeaveParent() if self.chain.init_socket is not None and self.state == _RUNNING and self._dump is None:
                self._hand_over_to_init(self.chain.init_socket)
            case KillBody():
                os.kill(self.spec.pid, signal.SIGKILL)
            case QuitJail():
                os._exit(0)
            case _:
                raise ValueError(f"{tag_of(request)} is not possible while the guest is {self.state}")

    def _hand_over_to_init(self, heir: socket.socket) -> None:
        """Hand this process's state to init and exit, because the guest's parent at home has died."""
        tracked = dict(list(self._tracked.items())[: seqpacket.DESCRIPTOR_LIMIT - 2])
        terminal = [] if self.chain.tty_fd is None else [self.chain.tty_fd]
        handed_over = {
            "tty": bool(terminal),
            "tracked": list(tracked),
            "helpers": sorted(self._helpers),
            "taken": sorted(self._taken),
            "turn": self._turn,
        }
        seqpacket.send(heir, handed_over, [self.chain.sock.fileno(), *terminal, *tracked.values()])
        os._exit(0)

    def _restore(self, request: RestoreBody, fds: list[int]) -> None:
        if self.state != _OUTSIDE:
            raise ValueError(f"the guest is {self.state} already")
        keys, tty_keys = [*request.keys], request.tty_keys
        if len(keys) != len(fds) or (tty_keys and self.chain.tty_fd is None):
            raise ValueError("a descriptor of the guest is missing")
        made = make_semaphores(self.images_dir) | make_masters(self.images_dir, open_masters)
        keys += made
        fds += made.values()  # `run` closes them with the others
        fds = fds + [self.chain.tty_fd or 0] * len(tty_keys)
        self._track = request.track
        forget_terminal_session(self.images_dir)
        relocate_ghosts(self.images_dir, self.spec.uid)
        for pid, info in take_pending_sigcont(self.images_dir).items():
            self._held_signals.append(QueueSignal(info, pid))
        spec = self.spec
        self._taken = processes.taken_ids(self.images_dir) | {spec.pid, spec.ppid, spec.pgid, spec.sid}
        self._taken.add(os.getpid())
        self.state = _RESTORING
        self._launch = launch(
            self.chain,
            self.place,
            self.images_dir,
            keys + tty_keys,
            fds,
            self._taken,
            self._freezer_dir(),
            heard=request.heard,
            stats=request.stats,
            polls=request.polls,
            watched_fds=request.watched_fds,
            watched_memory=request.watched_memory,
            other_watches=request.watches,
        )

    def _on_driver(self, running: Launch) -> None:
        message = running.receive()
        if message.get("at") == "gate" and self.state == _RESTORING:
            self._helpers.update(message["helpers"])
            running.hand_over(self.spec.pid)
            self._send_event(MemoryMapped())  # sent early: the next step takes the kernel about 10 ms
            self._move_into_freezer()
            chown_pipes([self.spec.pid, *self._descendants()], self.spec.uid, self.spec.gid)
            self._track_offsets()
            self.state = _BARRIER
            self._send_event(BarrierReached(self.spec.pid))
            return
        self._launch = None
        running.close()
        if message.get("at") == "done" and self.state == _RELEASED:
            self.state = _RUNNING
            self._send_event(BodyRestored(self.spec.pid))
            for held in self._held_signals:
                self._signal(held)
            self._held_signals.clear()
            return
        self.state = _DEAD
        running.wait_for_worker()
        if self._refused:
            self._send_event(RestoreAborted())
        else:
            log = log_tail(os.path.join(self.images_dir, LOG_FILE))
            cause = plain_reason(log) or Why.CRIU_ERROR(line=str(message.get("function", "")))
            self._send_event(RestoreFailed(cause.sentence, log, [cause.to_wire()]))

    def _reap(self) -> None:
        while True:
            try:
                ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            except ChildProcessError:
                return
            if ended is None:
                break
            if ended.si_pid == self.spec.pid and self.state not in (_RUNNING, _DEAD):
                return  # leave it to CRIU until the restore is over
            _, status, usage = os.wait4(ended.si_pid, 0)
            if ended.si_pid == self.spec.pid and self.state == _RUNNING:
                self.state = _DEAD
                offsets, others = self._offsets(), self._descendants()
                self._send_event(root_ended(status, offsets, usage.ru_utime, usage.ru_stime, others))
        if self.state == _RUNNING:
            self._report_stops()

    def _report_stops(self) -> None:
        while True:
            try:
                change = os.waitid(os.P_PID, self.spec.pid, os.WSTOPPED | os.WCONTINUED | os.WNOHANG)
            except ChildProcessError:
                return
            if change is None:
                return
            if change.si_code == os.CLD_CONTINUED:
                self._send_event(RootContinued(self._offsets()))
            elif change.si_code == os.CLD_STOPPED:
                self._send_event(RootStopped(change.si_status, self._turn, self._offsets()))

    def _signal(self, request: DeliverSignal | QueueSignal) -> None:
        pid = self.spec.pid if request.pid is None else request.pid
        if pid <= 1:
            raise ValueError(f"{pid} is no process of the guest")
        self._turn = max(self._turn, request.turn)
        try:
            if isinstance(request, DeliverSignal):
                group = os.getpgid(pid) if request.group else 0
                os.kill(-group if group > 1 else pid, request.signo)
                return
            siginfo = request.siginfo
            signo = processes.signal_number(siginfo)
            try:
                syscalls.queue_signal(pid, signo, siginfo)
            except PermissionError:
                # A siginfo from the kernel or from kill(2) cannot be forged, but the sender's uid can be kept.
                _kill_as(processes.sender_uid(siginfo), pid, signo)
        except ProcessLookupError:
            pass  # its exit has been or will be reported

    def _start_dump(self, order: DumpBody, fds: list[int]) -> None:
        name = order.name
        if self.state != _RUNNING or self._dump is not None or "/" in name or name.startswith("."):
            raise ValueError(f"no dump is possible while the guest is {self.state}")
        target = os.path.join(self.work_dir, name)
        os.makedirs(target, 0o700, exist_ok=True)
        request = DumpRequest(
            pid=self.spec.pid,
            images_dir=target,
            freeze_cgroup=self._freezer_dir(),
            leave_running=order.leave_running,
            external=order.external,
            page_server_fd=fds[0] if len(fds) > 1 else None,
            leave_memory=order.unscanned is not None,
            unscanned=order.unscanned or {},
            connections=True,
            has_private_uid=self.spec.has_private_uid,
            timeout_s=order.timeout_s,
        )
        keep_clear_of(self._taken | set(_all_pids()), self.spec.children_from)
        self._dump = RunningDump(request, PreforkedHelper(socket.socket(fileno=os.dup(fds[-1])))), name

    def _on_dump_end(self, running: RunningDump, name: str) -> None:
        self._dump = None
        try:
            outcome = running.collect()
        except CriuError as error:
            causes = [cause.to_wire() for cause in error.causes]
            self._send_event(DumpFailed(error.message, error.log_tail, causes, name=name))
        except Exception as error:  # no error may end the subreaper, which would kill the guest
            traceback.print_exc()
            self._send_event(DumpFailed(f"{type(error).__name__}: {error}", name=name))
        else:
            self._send_event(BodyDumped(name, outcome.duration_s, self._offsets()))

    def _freezer_dir(self) -> str | None:
        return None if self.spec.freezer_dir is None else rootfs.FREEZER_DIR

    def _move_into_freezer(self) -> None:
        directory = self._freezer_dir()
        if directory is None:
            return
        for task in processes.tasks(self.images_dir):
            with open(os.path.join(directory, "cgroup.procs"), "w", encoding="ascii") as file:
                file.write(str(task.pid))

    def _track_offsets(self) -> None:
        for key, where in self._track.items():
            copy = self._copy_of(where)
            try:
                os.lseek(copy, 0, os.SEEK_CUR)
                self._tracked[key] = copy
            except OSError:
                # The descriptor is now a pipe or socket, and a copy would hide its closing from the peer.
                os.close(copy)

    def _copy_of(self, where: int | tuple[int, int]) -> int:
        """Duplicate a descriptor: `where` is its number in the guest, or a PID and a number for a descendant."""
        pid, number = where if isinstance(where, tuple) else (self.spec.pid, where)
        return syscalls.copy_descriptor(pid, number)

    def _offsets(self) -> dict[str, int]:
        return {key: os.lseek(fd, 0, os.SEEK_CUR) for key, fd in self._tracked.items()}

    def _descendants(self) -> list[int]:
        """Return the PIDs of all processes in the jail except the guest itself, its ancestors and the helpers."""
        ours = {1, os.getpid(), self.spec.ppid, self.spec.pid} | self._helpers
        if self.spec.sid != self.spec.pid:
            ours.add(self.spec.sid)
        if self.spec.pgid != self.spec.pid:
            ours.add(self.spec.pgid)
        return sorted(set(_all_pids()) - ours)

    def _send_event(self, event: JailEvent) -> None:
        try:
            send_event(self.chain.sock, event)
        except OSError:
            os._exit(0)


def _all_pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def _kill_as(uid: int, pid: int, signo: int) -> None:
    """Send a signal with kill(2) so that the receiver sees `uid` as the sender."""
    os.setresuid(uid, -1, -1)
    try:
        os.kill(pid, signo)
    finally:
        os.setresuid(0, -1, -1)
