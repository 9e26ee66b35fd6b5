"""The handle by which a supervisor controls one job of a standing jail."""

import array
import contextlib
import errno
import os
import signal
import socket
import struct
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from migrated.core.errors import ProcessGone
from migrated.core.reasons.placing import NotPlaced
from migrated.images.processes import sender_uid, signal_number
from migrated.jail.messages import (
    DeliverSignal,
    GroupSignaled,
    JailEvent,
    JailReady,
    JailRequest,
    KillBody,
    LastId,
    LeaveParent,
    ListenerOpened,
    MarkRequests,
    NeverRan,
    QueueSignal,
    ReleaseBody,
    ReportLastId,
    ReportOffsets,
    RequestRefused,
    RootContinued,
    RootStopped,
    SetForeground,
    SetLastId,
    TrackedOffsets,
    root_ended,
    tag_of,
)
from migrated.jail.spec import JailSpec
from migrated.jail.standing.job_cgroups import JobCgroups
from migrated.jail.standing.packets import (
    OWN_MOUNTS,
    SIGINFO_BYTES,
    SpawnerEvent,
    SpawnerNews,
    SpawnerOp,
    decode_event,
    encode_command,
)
from migrated.linux.poll import readable
from migrated.linux.private_uid import with_swapped_sender
from migrated.linux.procfs import innermost_id
from migrated.probe.sched_attributes import Attributes, change_attributes
from migrated.probe.status import descendants
from omprotocol.errors import EXIT_TIMEOUT, MosixError
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

_EVENT_BYTES: Final = 8192
_CREDENTIALS: Final = struct.Struct("=iII")
_ANCILLARY_BYTES: Final = socket.CMSG_SPACE(_CREDENTIALS.size) + socket.CMSG_SPACE(4)
_DEFAULTS: Final = Attributes()


class PlacedJob:
    """A job and its placeholder ancestors.  Made by `StandingJail.start`.  Always `kill` it in the end.

    It is used like a `Jail` that has restored its guest, but cannot dump.  After `JailReady`, `init_pid`, `body` and
    `devices` are valid, and `ReleaseBody` lets the job execute its program.
    """

    def __init__(self, spec: JailSpec, cgroups: JobCgroups, attributes: Attributes, tracked: Sequence[int]) -> None:
        self.spec = spec
        self.init_pid = self.body = 0  # in the host's PID namespace
        self.devices: dict[str, int] = {}  # of its /proc and /dev/pts
        self.mounted = False
        self.tty_master_fd: int | None = None
        self.terminal_fd = -1  # as for Jail
        self.cgroup = cgroups.take()
        self._cgroups = cgroups
        self._attributes = attributes
        self._tracked = [str(fd) for fd in tracked]
        self._waiting: deque[JailEvent] = deque()
        self._go_fd = -1
        self._sent_turn = self._seen_turn = 0
        self._may_run = self._never_ran = self._is_killed = False
        self.sock, self._theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)

    @contextlib.contextmanager
    def spawner_ends(self) -> Iterator[tuple[int, int]]:
        """The spawner's ends of the control socket and of the pipe for `ReleaseBody`.  They are closed afterwards."""
        with self._theirs:
            reader, self._go_fd = os.pipe()
            try:
                yield self._theirs.fileno(), reader
            finally:
                os.close(reader)

    def fileno(self) -> int:
        """The descriptor that is readable when `next_event` has an event."""
        return self.sock.fileno()

    def request(self, request: JailRequest, fds: Sequence[int] = ()) -> None:
        """Send one request; none takes `fds`.  Raises MosixError("guest-gone") if the job's init has exited."""
        try:
            if isinstance(request, ReleaseBody):
                self._may_run = True
                os.write(self._go_fd, b"g")
            else:
                self.sock.send(self._command(request))
        except ValueError as error:
            # Keep the order of events, and make the socket readable for whoever waits for them.
            self._waiting.append(RequestRefused(str(error), op=tag_of(request)))
            self.request(ReportOffsets())
        except OSError as error:
            raise self._gone() from error

    def _command(self, request: JailRequest) -> bytes:
        pid = self.spec.pid
        if isinstance(request, DeliverSignal | QueueSignal):
            self._sent_turn = max(self._sent_turn, request.turn)
            pid = pid if request.pid is None else request.pid
        if pid <= 1 or (pid != self.spec.pid and pid in (self.spec.ppid, self.spec.sid)):
            raise ValueError(f"{pid} is no process of the job")
        turn = self._sent_turn
        match request:
            case DeliverSignal(signo=signo, group=group):
                return encode_command(SpawnerOp.SIGNAL_GROUP if group else SpawnerOp.SIGNAL, turn, pid, signo)
            case KillBody():
                return encode_command(SpawnerOp.SIGNAL, turn, pid, signal.SIGKILL)
            case QueueSignal(siginfo=info) if len(info) == SIGINFO_BYTES:
                info = with_swapped_sender(info)  # the spawner is outside the job's user namespace
                return encode_command(SpawnerOp.QUEUE, turn, pid, signal_number(info), sender_uid(info), info)
            case SetForeground() if not self.spec.leads_terminal:  # a session leader manages the foreground itself
                leader = self.spec.pgid if request.value else self.spec.sid
                return encode_command(SpawnerOp.FOREGROUND, turn, value=leader)
            case SetForeground() | MarkRequests():
                return encode_command(SpawnerOp.MARK, turn)
            case LeaveParent():
                return encode_command(SpawnerOp.LEAVE, turn)
            case ReportOffsets():
                return encode_command(SpawnerOp.OFFSETS, turn)
            case ReportLastId():
                return encode_command(SpawnerOp.LAST_ID, turn)
            case SetLastId(value=value):
                return encode_command(SpawnerOp.SET_LAST_ID, turn, siginfo=b"%d" % value)
        raise ValueError(f"{tag_of(request)} is not possible for a placed job")

    def next_event(self, timeout_s: float | None = None) -> tuple[JailEvent, list[int]]:
        """Wait for the next event and return it with its descriptors.

        Raises MosixError: "guest-gone" if the job's init has exited, "timeout" if no event came.
        """
        while not self._waiting:
            if timeout_s is not None and not readable([self.sock], max(0.0, timeout_s)):
                raise MosixError("timeout", f"Process {self.spec.pid} did not answer in time.", EXIT_TIMEOUT)
            event, sender, fds = self._read()
            if event is None and (self._may_run or self._never_ran):
                raise self._gone()
            if event is None:
                return self._report_never_ran("the spawner has ended"), []
            if event.kind == SpawnerNews.BORN:
                self.init_pid = sender
                self.devices = dict(zip(OWN_MOUNTS, array.array("Q", event.tail), strict=True))
            elif event.kind == SpawnerNews.READY:
                if not fds:  # the kernel drops a descriptor for which the receiver has no room
                    return self._report_never_ran("too many open files"), []
                self._on_ready(sender)
                return ListenerOpened(), fds
            elif not self._never_ran:
                return self._translate(event), []
        return self._waiting.popleft(), []

    def _read(self) -> tuple[SpawnerEvent | None, int, list[int]]:
        """The next packet, the host PID of its sender and its descriptors.  None at the end."""
        try:
            packet, ancillary, _, _ = self.sock.recvmsg(_EVENT_BYTES, _ANCILLARY_BYTES, socket.MSG_CMSG_CLOEXEC)
        except ConnectionResetError:  # the other end was closed with unread packets; its own are still queued
            return self._read()
        if not packet:
            return None, 0, []
        attached = {kind: data for _, kind, data in ancillary}
        fds = array.array("i", attached.get(socket.SCM_RIGHTS, b"")).tolist()
        return decode_event(packet), _CREDENTIALS.unpack(attached[socket.SCM_CREDENTIALS])[0], fds

    def _on_ready(self, body: int) -> None:
        self.body = body
        if self._attributes != _DEFAULTS:
            change_attributes(body, _DEFAULTS, msgspec.structs.replace(self._attributes, processors=[]))
        self._waiting.append(JailReady(self.spec.pid))

    def _translate(self, event: SpawnerEvent) -> JailEvent:
        match event.kind:
            case SpawnerNews.NEVER_RAN:
                why = f"{event.tail.decode(errors='replace')}: {os.strerror(event.value)}"
                if event.value == errno.EREMOTE:  # see HeldRequests
                    return self._report_never_ran(why, NotPlaced.START_SECOND_MOUNT())
                return self._report_never_ran(why)
            case SpawnerNews.TOLD:
                return GroupSignaled()
            case SpawnerNews.LAST_ID:
                return LastId(int(event.tail))
            case SpawnerNews.REFUSED:
                op = SpawnerOp(int.from_bytes(event.tail, "little")).name.lower()
                return RequestRefused(os.strerror(event.value), op=op)
        offsets = dict(zip(self._tracked, array.array("q", event.tail), strict=True))
        if event.kind == SpawnerNews.OFFSETS:
            return TrackedOffsets(offsets)
        return self._change(event, offsets)

    def _change(self, event: SpawnerEvent, offsets: dict[str, int]) -> JailEvent:
        status = event.value
        if os.WIFCONTINUED(status):
            return RootContinued(offsets)
        if os.WIFSTOPPED(status):
            self._seen_turn = max(self._seen_turn, event.turn)  # init begins at 0 when it takes over
            return RootStopped(os.WSTOPSIG(status), self._seen_turn, offsets)
        if not self._may_run:
            return self._report_never_ran("it was killed before its execve")
        others = sorted(_by_inner_pid(self.pids()))
        return root_ended(status, offsets, event.user_us / 1e6, event.system_us / 1e6, others)

    def _report_never_ran(self, why: str, *causes: Reason) -> JailEvent:
        self._never_ran = True
        return NeverRan(why, causes=[cause.to_wire() for cause in causes])

    def _gone(self) -> MosixError:
        return MosixError("guest-gone", f"The jail of process {self.spec.pid} has ended.")

    def pids(self) -> list[int]:
        """The host PIDs of the job and its descendants."""
        return [] if self._is_killed else self.cgroup.members()

    def host_pids(self) -> dict[int, int]:
        """Map PID in the job's namespace -> PID on the host for all its processes, placeholders included."""
        if self._is_killed or not self.init_pid:
            return {}
        try:
            return _by_inner_pid({self.init_pid, *descendants(self.init_pid), *self.pids()})
        except ProcessGone:
            return {}

    def host_pids_with_guest(self) -> dict[int, int]:
        """Like `host_pids`, but raise MosixError("guest-gone") if the job is not among them."""
        present = self.host_pids()
        if self.spec.pid not in present:
            raise MosixError("guest-gone", f"The body of process {self.spec.pid} is gone.")
        return present

    def freeze(self, timeout_s: float = scaled(10.0)) -> None:
        """Freeze this job alone, and wait for that.  Raises MosixError("timeout"), and it then keeps running."""
        if not self._is_killed:
            self.cgroup.freeze(timeout_s)

    def hold(self) -> None:
        """Start to freeze this job alone.  Raises OSError."""
        if not self._is_killed:  # its group may be another job's by now
            self.cgroup.hold()

    def refreeze(self) -> None:
        """The same as `hold`, under the name that the code in ptrace/ calls."""
        self.hold()

    def thaw(self) -> None:
        """Undo `hold`.  The job stays frozen while the whole standing jail is."""
        if not self._is_killed:
            self.cgroup.thaw()

    @property
    def is_frozen(self) -> bool:
        """Whether all processes of the job are frozen."""
        return self._is_killed or self.cgroup.is_frozen

    def kill(self, timeout_s: float = 0.0) -> bool:
        """Kill the job and its placeholder ancestors.  Does not wait for them: the spawner reaps them.  Idempotent."""
        if not self._is_killed:
            self._is_killed = True
            self.cgroup.kill()
            if self._go_fd >= 0:
                os.close(self._go_fd)
            self.sock.shutdown(socket.SHUT_RDWR)
            self.sock.close()
            self._theirs.close()
            self._cgroups.give_back(self.cgroup, was_entered=self.body != 0)
        return True


def _by_inner_pid(host_pids: Iterable[int]) -> dict[int, int]:
    found = {}
    for pid in host_pids:
        with contextlib.suppress(OSError):  # it has ended
            found[innermost_id(pid)] = pid
    return found
