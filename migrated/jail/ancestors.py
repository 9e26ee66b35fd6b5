"""Placeholder ancestors: the jail's processes that give a guest the same PID, PPID, PGID and SID as at home.

    supervisor (guest shim, outside the jail) -> init (PID 1) -> session leader (PID = SID)
        -> subreaper (PID = PPID) -> guest

If SID = PPID, one process is both session leader and subreaper.  A guest that leads its own session needs no leader.
If the parent at home was init, PID 1 is the subreaper, and the guest may have to be reparented to it (see launch.py).

Init reaps orphans.  It exits, which destroys the namespace, when the subreaper or the supervisor does.  The exception
is the death of the parent at home: the subreaper then hands its state to init and exits, and init becomes the guest's
parent and the new subreaper.
"""

import fcntl
import os
import signal
import socket
import struct
import termios
from collections.abc import Callable
from typing import Any

from migrated.jail import rootfs
from migrated.jail.devpts import make_terminal
from migrated.jail.messages import (
    BuildFailed,
    send_event,
)
from migrated.jail.spec import JailSpec
from migrated.linux import seqpacket, syscalls, user_namespace
from migrated.linux.fork_with_pid import fork_as, fork_into, open_counter
from migrated.linux.poll import readable
from migrated.linux.process_title import set_title
from omprotocol import linux_calls

_SIOCGIFFLAGS, _SIOCSIFFLAGS, _IFF_UP = 0x8913, 0x8914, 1
_IGNORED_SIGNALS = (signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU, signal.SIGHUP)


class AncestorChain:
    """The state that each placeholder ancestor inherits and passes down to the subreaper."""

    def __init__(self, spec: JailSpec, sock: socket.socket, tty_fd: int | None, memory_group: int | None) -> None:
        self.spec = spec
        self.sock = sock
        self.tty_fd = tty_fd
        self.memory_group = memory_group  # see GuestLimits.open_memory_group
        # Of a terminal created in the jail; the subreaper sends it to the supervisor.
        self.tty_master: int | None = None
        self.is_init = False
        self.counter_fd = -1  # see `open_counter`; a later lookup of its path could wait for home
        self.init_socket: socket.socket | None = None  # the socket on which the subreaper hands its state to init
        # That state and its descriptors, once init has taken over.
        self.handover: tuple[dict[str, Any], list[int]] | None = None

    def close_subreaper_fds(self) -> None:
        """Close the descriptors that only the subreaper may hold.  Called in the other ancestors."""
        self.sock.close()
        if self.init_socket is not None:
            self.init_socket.close()
        if self.tty_master is not None:
            os.close(self.tty_master)
            self.tty_master = None

    @property
    def needs_launcher(self) -> bool:
        """Whether the guest's parent is PID 1 but its session is another one, so that a launcher must start CRIU."""
        return self.is_init and self.spec.sid not in (0, 1, self.spec.pid)


def fork_init(*, in_user_namespace: bool = False) -> int:
    """Fork PID 1 of a new PID namespace; it is killed when the calling thread exits.

    Returns its PID in the parent and 0 in the child.  For `in_user_namespace`, see `fork_into_new`.  Raises OSError.
    """
    supervisor = linux_calls.pidfd_open(os.getpid())  # its PID is not visible in the new namespace
    try:
        init = user_namespace.fork_into_new(os.CLONE_NEWPID) if in_user_namespace else fork_into(None)
        if init == 0:
            set_title("jail")
            syscalls.set_parent_death_signal(signal.SIGKILL)
            if readable([supervisor], 0):
                os._exit(1)
    finally:
        os.close(supervisor)
    return init


def run_init(chain: AncestorChain, build_root: Callable[[], None], shepherd: Callable[[AncestorChain], None]) -> None:
    """Run PID 1: build the jail, fork the ancestors and call `shepherd`, the subreaper's main function.

    Never returns.  Errors during setup are sent to the supervisor as the event "failed".
    """
    try:
        _run_init(chain, build_root, shepherd)
    except BaseException as error:
        _report(chain.sock, error)
    finally:
        os._exit(1)


def _run_init(chain: AncestorChain, build_root: Callable[[], None], subreaper: Callable[[AncestorChain], None]) -> None:
    spec = chain.spec
    os.chdir("/")
    os.umask(0o022)
    os.unshare(os.CLONE_NEWNET | os.CLONE_NEWIPC | os.CLONE_NEWUTS)
    if spec.sid != 0:
        os.setsid()
    for signo in _IGNORED_SIGNALS:
        signal.signal(signo, signal.SIG_IGN)
    build_root()
    chain.counter_fd = open_counter()
    if spec.tty_index is not None:
        chain.tty_master, chain.tty_fd = make_terminal(spec.tty_index, spec.uid)
    rootfs.disable_imports()
    set_host_names(spec)
    _loopback_up()
    if spec.ppid <= 1:
        chain.is_init = True
        if spec.sid == 1:
            _take_terminal(chain)
        subreaper(chain)
        return
    handover_socket, chain.init_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    child = _fork_leader_or_subreaper(chain, subreaper)
    chain.close_subreaper_fds()
    legacy = _reap_until_handover(child, handover_socket)
    if legacy is not None:
        chain.sock = socket.socket(fileno=legacy[1].pop(0))
        chain.tty_fd = legacy[1].pop(0) if legacy[0]["tty"] else None
        chain.handover = legacy
        subreaper(chain)
    os._exit(0)


def _fork_leader_or_subreaper(chain: AncestorChain, subreaper: Callable[[AncestorChain], None]) -> int:
    spec = chain.spec
    leads = spec.sid not in (0, 1, spec.pid)
    first = spec.sid if leads else spec.ppid
    child = fork_as(first)
    if child:
        return child
    try:
        if leads:
            os.setsid()
            _take_terminal(chain)
        if first == spec.ppid:
            _run_subreaper(chain, subreaper)
        else:
            own = fork_as(spec.ppid)
            if own == 0:
                _run_subreaper(chain, subreaper)
            chain.close_subreaper_fds()
            reap_until(own)
            while True:  # keep the session alive if only the guest's parent has died
                signal.pause()
    except BaseException as error:
        _report(chain.sock, error)
    finally:
        os._exit(1)


def _run_subreaper(chain: AncestorChain, subreaper: Callable[[AncestorChain], None]) -> None:
    spec = chain.spec
    try:
        if spec.sid == spec.pid or (spec.pgid == spec.ppid != spec.sid):
            os.setpgid(0, 0)
        subreaper(chain)
    except BaseException as error:
        _report(chain.sock, error)
    finally:
        os._exit(1)


def start_session(chain: AncestorChain) -> None:
    """Make the caller, whose PID is the guest's SID, the session leader.  Used when the guest needs a launcher."""
    os.setsid()
    _take_terminal(chain)


def fork_group_leader(pgid: int) -> int:
    """Fork a process that leads group `pgid` in the caller's session until it is killed.  Returns its PID."""
    holder = fork_as(pgid)
    if holder == 0:
        try:
            os.setpgid(0, 0)
            signal.set_wakeup_fd(-1)
            syscalls.close_descriptors_except({0, 1, 2})
            while True:
                signal.pause()
        finally:
            os._exit(1)
    os.setpgid(holder, holder)
    return holder


def reap_until(child: int) -> None:
    """Reap children until `child` has exited."""
    while True:
        try:
            pid, _ = os.wait()
        except ChildProcessError:
            return
        if pid == child:
            return


def _reap_until_handover(child: int, handover_socket: socket.socket) -> tuple[dict[str, Any], list[int]] | None:
    """Reap children until `child` exits or the subreaper hands over its state.  Returns that state, or None."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(writer)
    while True:
        if handover_socket.fileno() in readable([reader, handover_socket.fileno()]):
            message, fds = seqpacket.receive(handover_socket)
            return None if message is None else (message, fds)
        os.read(reader, 4096)
        while (ended := os.waitpid(-1, os.WNOHANG)[0]) != 0:
            if ended == child:
                return None


def _take_terminal(chain: AncestorChain) -> None:
    if chain.spec.ctty and chain.tty_fd is not None:
        fcntl.ioctl(chain.tty_fd, termios.TIOCSCTTY, 1)


def set_host_names(spec: JailSpec) -> None:
    """Give the caller's UTS namespace the names of home.  Raises OSError."""
    if spec.hostname:
        socket.sethostname(spec.hostname)
    if spec.domainname:
        with open("/proc/sys/kernel/domainname", "w", encoding="utf-8") as file:
            file.write(spec.domainname)


def _loopback_up() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        request = struct.pack("16sH14x", b"lo", 0)
        (flags,) = struct.unpack_from("16xH", fcntl.ioctl(sock, _SIOCGIFFLAGS, request))
        fcntl.ioctl(sock, _SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", flags | _IFF_UP))


def _report(sock: socket.socket, error: BaseException) -> None:
    if isinstance(error, SystemExit):
        return
    try:
        send_event(sock, BuildFailed(f"{type(error).__name__}: {error}"))
    except OSError:
        pass
