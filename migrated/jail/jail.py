"""The handle by which the supervisor (the guest shim) starts and controls a jail.

`Jail.start` returns before the jail is built, because the jail's FUSE root works only after the caller has started
the FUSE proxy.  Requests and events then travel as JSON, with descriptors attached, on the SEQPACKET socket
`jail.sock`.  The interface is synchronous: a caller with an event loop watches `jail.sock` and calls `next_event` when
it is readable.  Killing the supervisor kills the jail.
"""

import contextlib
import os
import shutil
import signal
import socket
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from migrated.criu import libcriu
from migrated.criu.dump import dump_job
from migrated.criu.locate import CriuInstallation, find_criu
from migrated.jail.criu_runtime import criu_in_jail, prepare_runtime
from migrated.jail.init_process import BuildOrder, InitProcess
from migrated.jail.messages import (
    JailEvent,
    JailRequest,
    RestoreBody,
    RestoreFailed,
    event_from,
    to_json,
)
from migrated.jail.needs import JailNeeds
from migrated.jail.root_helpers import RootHelper
from migrated.jail.spec import JailSpec
from migrated.linux import seqpacket
from migrated.linux.cgroup_limits import GuestLimits
from migrated.linux.guest_cgroup import GuestCgroup
from migrated.linux.poll import readable
from migrated.linux.procfs import innermost_id
from migrated.probe.sched_attributes import Attributes, write_attributes
from omprotocol import linux_calls
from omprotocol.errors import EXIT_FAILED, EXIT_TIMEOUT, MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_JAILS_NAMESPACES = os.CLONE_NEWNS | os.CLONE_NEWNET | os.CLONE_NEWIPC | os.CLONE_NEWUTS


class Jail:
    """A running jail.  Create it with `start`, and always `kill` it in the end.

    messages.py defines the requests and events.  `send`, `receive` and `wait_for` deal in their JSON objects.
    """

    def __init__(self, spec: JailSpec, sock: socket.socket, init_pid: int) -> None:
        self.spec = spec
        self.sock = sock
        self.init_pid = init_pid  # in the host's PID namespace
        self._why_ended = ""
        self.mounted = False  # whether the FUSE root is mounted; until then its descriptor cannot be read
        self.tty_master_fd: int | None = None  # closed by `kill`; to take ownership, set this to None
        self.terminal_fd = -1  # the master of the guest's terminal until it hangs up; set and owned by the caller
        self._init_pidfd = linux_calls.pidfd_open(init_pid)  # -1 after `kill` has succeeded
        self._cgroup: GuestCgroup | None = None
        self._limits = GuestLimits()
        self._dump_job: Callable[[bytes, list[int]], bytes] | None = None
        self._attributes: Mapping[int, Attributes] = {}
        self._waiting: deque[tuple[dict[str, Any], list[int]]] = deque()

    @classmethod
    def start(
        cls,
        spec: JailSpec,
        fuse_fd: int | None = None,
        tty_slave_fd: int | None = None,
        keep_fds: Sequence[int] = (),
        place: CriuInstallation | None = None,
        *,
        init: InitProcess | None = None,
    ) -> Jail:
        """Have the jail built, by `init` or by a new process.  Later failures arrive as `BuildFailed`.

        The caller keeps ownership of all descriptors; the jail closes its copy of `fuse_fd` after mounting.  Raises
        ValueError for a bad spec, and MosixError if CRIU is missing or the job's limits cannot be enforced here.
        """
        spec.check()
        place = place or find_criu()
        os.makedirs(os.path.join(spec.work_dir, "root"), 0o700, exist_ok=True)
        limits = GuestLimits.create(spec.mid, spec.limits)
        cgroup = _cgroup_of(spec, limits.freezer_parent)
        if cgroup is not None:
            spec = msgspec.structs.replace(spec, freezer_dir=cgroup.path)
        run_dir = str(Paths.from_environment().run_dir)
        os.makedirs(run_dir, 0o755, exist_ok=True)
        runtime_dir = prepare_runtime(place, run_dir)
        libcriu.load(place.library)
        init = init or InitProcess(keep_fds)
        try:
            init.build(BuildOrder(spec, place, runtime_dir, limits.groups), fuse_fd, tty_slave_fd)
        finally:
            init.dismiss()
        jail = cls(spec, init.sock, init.pid)
        jail._cgroup, jail._limits = cgroup, limits
        jail._dump_job = dump_job(criu_in_jail(place))
        return jail

    def fileno(self) -> int:
        """Return the descriptor of `sock`."""
        return self.sock.fileno()

    def send(self, op: str, fds: Sequence[int] = (), **arguments: Any) -> None:
        """Like `request`, for the tag and the fields of one."""
        try:
            with contextlib.ExitStack() as sent:
                helper = [sent.enter_context(self._start_dump_helper()).fileno()] if op == "dump" else []
                seqpacket.send(self.sock, {"op": op, **arguments}, [*fds, *helper])
        except OSError as error:
            raise MosixError("guest-gone", f"The jail of process {self.spec.pid} has ended.", EXIT_FAILED) from error

    def _start_dump_helper(self) -> socket.socket:
        assert self._dump_job is not None
        if self._init_pidfd < 0:
            raise ProcessLookupError(self.init_pid)
        return RootHelper(self.init_pid, _JAILS_NAMESPACES, self._dump_job).hand_over()

    def request(self, request: JailRequest, fds: Sequence[int] = ()) -> None:
        """Send one request.  Raises MosixError("guest-gone") if the jail has exited."""
        self.send(fds=fds, **to_json(request))

    def restore(self, inherited: Mapping[str, int], attributes: Mapping[int, Attributes], needs: JailNeeds) -> None:
        """Request a restore with interception.  `inherited`: descriptors by CRIU's key.  Raises as `request`."""
        self._attributes = attributes
        request = RestoreBody(
            keys=[*inherited],
            tty_keys=needs.terminal_keys,
            track={**needs.tracked},
            heard=True,
            stats=needs.intercepts_stats,
            polls=needs.intercepts_polls,
            watched_fds=needs.watched_fds,
            watched_memory=needs.watched_memory,
            watches=needs.watches,
        )
        self.request(request, [*inherited.values()])

    def next_event(self, timeout_s: float | None = None) -> tuple[JailEvent, list[int]]:
        """Wait for the next event and return it with its descriptors.

        Raises MosixError: "guest-gone" if the jail has exited, "timeout" if no event came.
        """
        fields, fds = self.receive(timeout_s)
        return event_from(fields), fds

    def receive(self, timeout_s: float | None = None) -> tuple[dict[str, Any], list[int]]:
        """Like `next_event`, with the event as a JSON object."""
        if self._waiting:
            return self._waiting.popleft()
        return self._receive(timeout_s)

    def wait_for(self, *events: str, timeout_s: float) -> dict[str, Any]:
        """Return the next event of one of these types.  Other events stay queued for `receive`, in order.

        Raises MosixError as `receive` does, and on an unexpected "failed".
        """
        for index, (message, _) in enumerate(self._waiting):
            if message.get("ev") in events:
                del self._waiting[index]
                return message
        end_s = time.monotonic() + timeout_s
        while True:
            message, fds = self._receive(end_s - time.monotonic())
            if message.get("ev") in events:
                return message
            if message.get("ev") == "failed":
                raise self._setup_error(message)
            self._waiting.append((message, fds))

    def wait_mounted(self, timeout_s: float) -> None:
        """Wait until the FUSE root is mounted and needs to be served.  Raises MosixError as `wait_for` does."""
        end_s = time.monotonic() + timeout_s
        while not self.mounted:
            message, fds = self._read_event(end_s - time.monotonic())
            if message.get("ev") == "failed":
                raise self._setup_error(message)
            if message.get("ev") != "mounted":
                self._waiting.append((message, fds))

    def _receive(self, timeout_s: float | None) -> tuple[dict[str, Any], list[int]]:
        while True:
            message, fds = self._read_event(timeout_s)
            if message.get("ev") != "mounted":
                return message, fds

    def _read_event(self, timeout_s: float | None) -> tuple[dict[str, Any], list[int]]:
        if timeout_s is not None and not readable([self.sock], max(0.0, timeout_s)):
            text = f"The jail of process {self.spec.pid} did not answer in time."
            raise MosixError("timeout", text, EXIT_TIMEOUT)
        message, fds = seqpacket.receive(self.sock)
        if message is None:
            text = f"The jail of process {self.spec.pid} has ended{self._why_ended}."
            raise MosixError("guest-gone", text, EXIT_FAILED)
        match message.get("ev"):
            case "failed":
                self._why_ended = f" ({message.get('message')})"
            case "mounted":
                self.mounted = True
            case "ready" if fds:
                self.tty_master_fd = fds.pop()
            case "gate":
                try:
                    self._limits.enforce(self.pids())
                    write_attributes(self.pids(), self._attributes)
                except (MosixError, OSError) as error:
                    message = to_json(RestoreFailed(str(error)))
        return message, fds

    def _setup_error(self, message: dict[str, Any]) -> MosixError:
        text = f"No jail for process {self.spec.pid}: {message.get('message')}."
        return MosixError("no-jail", text, EXIT_FAILED)

    def host_pid(self, pid: int) -> int | None:
        """Translate the ID of a process in the jail to its PID on the host; None if there is no such process."""
        return self.host_pids().get(pid)

    def host_pids(self) -> dict[int, int]:
        """Map PID in the jail -> PID on the host for all processes of the jail, helpers included.  Scans /proc."""
        if self._init_pidfd < 0:
            return {}
        found = {}
        try:
            namespace = os.stat(f"/proc/{self.init_pid}/ns/pid").st_ino
        except OSError:
            return {}
        for name in os.listdir("/proc"):
            if not name.isdigit():
                continue
            try:
                if os.stat(f"/proc/{name}/ns/pid").st_ino != namespace:
                    continue
                found[innermost_id(name)] = int(name)
            except OSError:
                continue
        return found

    def host_pids_with_guest(self) -> dict[int, int]:
        """Like `host_pids`, but raise MosixError("guest-gone") if the guest is not among them."""
        present = self.host_pids()
        if self.spec.pid not in present:
            raise MosixError("guest-gone", f"The body of process {self.spec.pid} is gone.")
        return present

    def freeze(self, timeout_s: float = scaled(10.0)) -> None:
        """Freeze the guest's process tree with the cgroup freezer.  Works from the post-restore barrier on.

        A dump needs the tree frozen and leaves it so.  Raises MosixError: "timeout" if the tree does not freeze in time
        (it then keeps running), "no-freezer" if this node has no freezer.
        """
        self._freezer().freeze(timeout_s)

    def hold(self) -> None:
        """Start to freeze the process tree, without waiting for it.

        A process that is blocked on a file of its home freezes when that call returns.  Raises
        MosixError("no-freezer"), OSError.
        """
        self._freezer().hold()

    @property
    def is_frozen(self) -> bool:
        """Whether the whole process tree is frozen."""
        return self._freezer().is_frozen

    def refreeze(self) -> None:
        """Freeze again after a brief thaw.  The same as `hold`, under the name that the code in ptrace/ calls."""
        self.hold()

    def thaw(self) -> None:
        """Let the process tree run again.  Idempotent."""
        self._freezer().thaw()

    def _freezer(self) -> GuestCgroup:
        if self._cgroup is None:
            text = f"This node has no cgroup that could stop process {self.spec.pid}."
            raise MosixError("no-freezer", text, EXIT_FAILED)
        return self._cgroup

    def pids(self) -> list[int]:
        """Return the host PIDs of the guest and its descendants.  Valid from the post-restore barrier on."""
        return self._freezer().members() if self._cgroup is not None else []

    def kill(self, timeout_s: float = scaled(20.0)) -> bool:
        """Kill and reap everything in the jail and remove its directories.  Returns False on timeout.  Idempotent.

        If the home node may be gone, close the FUSE descriptor first: a guest that is blocked on a FUSE request cannot
        die until then.
        """
        if self._init_pidfd < 0:
            return True
        if self._cgroup is not None:
            self._cgroup.kill()  # first, because killing init would let the others run a moment longer
        gone = self._kill_init(timeout_s)
        if self._cgroup is not None:
            gone = self._cgroup.remove(timeout_s) and gone
        gone = self._limits.remove(timeout_s) and gone
        self.sock.close()
        for _, fds in self._waiting:
            for fd in fds:
                os.close(fd)
        self._waiting.clear()
        if self.tty_master_fd is not None:
            os.close(self.tty_master_fd)
            self.tty_master_fd = None
        if gone:
            os.close(self._init_pidfd)
            self._init_pidfd = -1
            shutil.rmtree(self.spec.work_dir, ignore_errors=True)
        return gone

    def _kill_init(self, timeout_s: float) -> bool:
        """Kill init, which destroys the PID namespace, and reap it.  Returns False on timeout."""
        with contextlib.suppress(ProcessLookupError):
            linux_calls.pidfd_send_signal(self._init_pidfd, signal.SIGKILL)
        if not readable([self._init_pidfd], timeout_s):
            return False
        with contextlib.suppress(ChildProcessError):  # an earlier attempt has reaped it
            os.waitid(linux_calls.P_PIDFD, self._init_pidfd, os.WEXITED)
        return True


def _cgroup_of(spec: JailSpec, parent: str | None) -> GuestCgroup | None:
    if spec.freezer_dir is not None:
        return GuestCgroup(spec.freezer_dir)
    try:
        return GuestCgroup.create(spec.mid, parent)
    except OSError:
        return None
