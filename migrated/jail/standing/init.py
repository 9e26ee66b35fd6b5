"""PID 1 of a standing jail, from its fork until it becomes the spawner."""

import os
import resource
import signal
import socket
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from migrated.jail import rootfs
from migrated.jail.ancestors import set_host_names
from migrated.jail.messages import (
    BuildFailed,
    ProcOpened,
    RootMounted,
    send_event,
)
from migrated.jail.spec import JailSpec
from migrated.jail.standing.packets import SPAWNER_DIR
from migrated.jail.standing.spawner_program import PROGRAM
from migrated.linux import seqpacket, syscalls
from migrated.linux.cgroup_limits import GuestLimits
from migrated.linux.clock import CLONE_NEWTIME, advance_clocks
from migrated.linux.process_title import PREFIX
from migrated.probe.sched_attributes import Attributes, change_attributes, read_attributes

_NAME: Final = f"{PREFIX}jail"


def run_standing_init(spec: JailSpec, sock: socket.socket) -> NoReturn:
    """Wait for the order to build the jail, build it and execute the spawner.  Errors become the event "failed"."""
    try:
        signal.set_wakeup_fd(-1)
        syscalls.close_descriptors_except({0, 1, 2, sock.fileno()})
        order, fds = seqpacket.receive(sock)
        if order is not None:
            GuestLimits(groups=order["cgroups"]).join()
            _build(spec, fds[0] if fds else None, sock)
            _become_spawner(sock)
    except Exception as error:
        send_event(sock, BuildFailed(f"{type(error).__name__}: {error}"))
    finally:
        os._exit(1)


def _build(spec: JailSpec, fuse_fd: int | None, sock: socket.socket) -> None:
    os.chdir("/")
    os.umask(0o022)
    os.setsid()
    namespaces = os.CLONE_NEWNS | os.CLONE_NEWNET | os.CLONE_NEWIPC | os.CLONE_NEWUTS
    os.unshare(namespaces | CLONE_NEWTIME)
    advance_clocks(spec.clocks_ahead_ns)
    rootfs.disable_imports()
    rootfs.build(spec, fuse_fd, None, lambda: send_event(sock, RootMounted()))
    set_host_names(spec)
    _reset_attributes()


def _reset_attributes() -> None:
    """Give up what was inherited from the daemon, so that a job with the default attributes needs no change."""
    change_attributes(1, msgspec.structs.replace(read_attributes([1])[1], processors=[]), Attributes())
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def _become_spawner(sock: socket.socket) -> NoReturn:
    os.mkdir(SPAWNER_DIR, 0o700)
    syscalls.mount("tmpfs", SPAWNER_DIR, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "mode=700")
    program = Path(SPAWNER_DIR, _NAME)
    program.write_bytes(PROGRAM)
    program.chmod(0o500)
    os.dup2(sock.fileno(), 0)
    send_event(sock, ProcOpened(), [os.open("/proc", os.O_PATH)])
    syscalls.close_descriptors_except({0, sock.fileno()})
    syscalls.unmount("/proc", syscalls.MNT_DETACH)  # each job mounts its own
    os.execve(program, [_NAME], {})
