"""The process that becomes a jail's init.  It is forked first, and told later which jail to build.

After a fork, parent and child copy each page that they write, also one that the parent had copied from the zygote
before.  A guest shim therefore forks this process before it does anything else.  Until the order comes, the process
only waits; it exits when the supervisor closes the socket or dies.  The same holds for the helper that mounts its root.
"""

import contextlib
import os
import signal
import socket
from collections.abc import Sequence
from functools import partial

import msgspec

from migrated.criu import libcriu
from migrated.criu.locate import CriuInstallation
from migrated.criu.prefork import PreforkedHelper
from migrated.jail import rootfs
from migrated.jail.ancestors import AncestorChain, fork_init, run_init
from migrated.jail.criu_runtime import criu_in_jail
from migrated.jail.messages import RootMounted, send_event
from migrated.jail.root_helpers import RootHelper
from migrated.jail.rootfs import IMAGES_DIR, WORK_DIR
from migrated.jail.spec import JailSpec
from migrated.jail.subreaper import Subreaper
from migrated.linux import private_uid, seqpacket, syscalls
from migrated.linux.cgroup_limits import GuestLimits

_LOG_FILE = "jail.log"
_MOUNTED = b"mounted"
_LOWEST_NICE = -20


class BuildOrder(msgspec.Struct):
    """What init needs to build its jail.  `cgroups`: see `GuestLimits.groups`."""

    spec: JailSpec
    place: CriuInstallation
    runtime_dir: str | None
    cgroups: dict[str, str]


class InitProcess:
    """PID 1 of a new PID namespace.  It is killed when the thread that created it exits.

    It keeps the caller's standard streams until its order comes, and `keep_fds` for good.  Raises OSError.
    """

    def __init__(self, keep_fds: Sequence[int] = ()) -> None:
        self.sock, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self.pid = _fork_with_own_mounts()
            if self.pid == 0:
                try:
                    signal.set_wakeup_fd(-1)
                    syscalls.close_descriptors_except({0, 1, 2, theirs.fileno(), *keep_fds})
                    _obey(theirs)
                finally:
                    os._exit(1)
        self._has_order = False
        self._builder: RootHelper | None = None
        try:
            self._builder = RootHelper(self.pid, os.CLONE_NEWNS | os.CLONE_NEWNET, _mount_root)
        except OSError:
            self.dismiss()
            raise

    def build(self, order: BuildOrder, fuse_fd: int | None, tty_fd: int | None) -> None:
        """Send the order, once.  From then on the caller must end and reap the process.  Raises OSError."""
        assert self._builder is not None
        builder, self._builder = self._builder.hand_over(), None
        named = ("builder", builder.fileno()), ("fuse", fuse_fd), ("tty", tty_fd)
        fds = {name: fd for name, fd in named if fd is not None}
        # Init needs neither, and there may be too many for a packet.
        spec = msgspec.structs.replace(order.spec, groups=[], start_ticks={})
        message = {"order": msgspec.to_builtins(msgspec.structs.replace(order, spec=spec)), "fds": [*fds]}
        with builder:
            seqpacket.send(self.sock, message, [*fds.values()])
        self._has_order = True

    def dismiss(self) -> None:
        """End and reap the process, unless it has an order.  Idempotent."""
        if not self._has_order and self.sock.fileno() >= 0:
            self.sock.close()
            os.kill(self.pid, signal.SIGKILL)
            if self._builder is not None:
                self._builder.dismiss()
            os.waitpid(self.pid, 0)


def _fork_with_own_mounts() -> int:
    """`fork_init`, in a new mount namespace.  The supervisor creates it, so that it belongs to the host's root."""
    with open("/proc/thread-self/ns/mnt", "rb", buffering=0) as own, contextlib.ExitStack() as opened:
        opened.callback(os.close, directory := os.open(".", os.O_PATH | os.O_CLOEXEC))
        os.unshare(os.CLONE_NEWNS)
        init = -1
        try:
            init = fork_init(in_user_namespace=bool(private_uid.chosen()))
        finally:
            if init:
                os.setns(own.fileno(), os.CLONE_NEWNS)
                os.fchdir(directory)
    return init


def _have_root_mounted(order: BuildOrder, sock: socket.socket, fds: dict[str, int]) -> None:
    """In init.  Raises OSError."""
    builder = PreforkedHelper(socket.socket(fileno=fds["builder"]))
    device = [fds["fuse"]] if "fuse" in fds else []
    builder.order(msgspec.json.encode(order), [sock.fileno(), *device])
    for fd in device:
        os.close(fd)
    if (said := builder.answer()) != _MOUNTED:
        raise OSError(said.decode() or "the helper that mounts its root has ended")
    os.chdir("/")


def _mount_root(request: bytes, fds: list[int]) -> bytes:
    """In the helper.  `fds`: the jail's socket to its supervisor, and the FUSE device, if any."""
    order, sock = msgspec.json.decode(request, type=BuildOrder), socket.socket(fileno=fds[0])
    os.umask(0o022)
    try:
        if order.spec.has_private_uid:  # CRIU can then give the guest any nice value by raising its own
            with contextlib.suppress(PermissionError):  # as in a container
                os.setpriority(os.PRIO_PROCESS, 1, _LOWEST_NICE)
        rootfs.build(
            order.spec, fds[1] if fds[1:] else None, order.runtime_dir, lambda: send_event(sock, RootMounted())
        )
    except OSError as error:
        return str(error).encode(errors="replace")
    return _MOUNTED


def _obey(sock: socket.socket) -> None:
    message, received = seqpacket.receive(sock)
    if message is None:
        return
    order, fds = msgspec.convert(message["order"], BuildOrder), dict(zip(message["fds"], received, strict=True))
    _redirect_stdio(order.spec.work_dir)
    libcriu.load(order.place.library)  # before the root changes
    limits = GuestLimits(order.spec.limits, order.cgroups)
    limits.join()
    chain = AncestorChain(order.spec, sock, fds.get("tty"), limits.open_memory_group())
    run_init(chain, partial(_have_root_mounted, order, sock, fds), partial(_run_subreaper, order.place))


def _run_subreaper(place: CriuInstallation, chain: AncestorChain) -> None:
    Subreaper(chain, criu_in_jail(place), IMAGES_DIR, WORK_DIR).run()


def _redirect_stdio(work_dir: str) -> None:
    null = os.open("/dev/null", os.O_RDWR)
    log = os.open(os.path.join(work_dir, _LOG_FILE), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    for fd, source in ((0, null), (1, log), (2, log)):
        os.dup2(source, fd)
    os.close(null)
    os.close(log)
