"""Restore a process tree inside the jail, and hold it at a barrier before it runs.

`start_restore` starts a worker and a driver.  The worker is a `criu swrk`; the restored root becomes its sibling, and
so a child of the caller.  The driver, a child or a thread of the caller, makes the libcriu call and handles CRIU's
notifications.  At `post-restore` the tree is complete and has not run one instruction: the driver sends "gate" and
waits.  Only the answer GO lets the tree run.  Anything else, including a closed socket, makes CRIU kill what it has
restored.

Driver to caller, JSON datagrams: {"at":"gate","pid":n,"helpers":[worker, driver]}, then {"at":"done","pid":n} or
{"at":"failed","ret":n,"errno":n,"function":s}.  Caller to driver: GO or REFUSE, once.
"""

import ctypes
import errno
import json
import os
import signal
import socket
import threading
from collections.abc import Callable

import msgspec

from migrated.criu import libcriu
from migrated.criu.controlling_tty import patch_setsid
from migrated.criu.error import CriuError
from migrated.criu.locate import CriuInstallation
from migrated.criu.swrk import start_worker, worker_socketpair
from migrated.images.clocks import advance_clocks
from migrated.linux import syscalls
from migrated.linux.guest_cgroup import GuestCgroup

GO = b"go"
REFUSE = b"refuse"
LOG_FILE = "restore.log"


class RestoreRequest(msgspec.Struct, kw_only=True):
    """What to restore. Paths and descriptors are the caller's."""

    images_dir: str
    keys: list[str] = []  # for --inherit-fd: "pipe:[7]", "tty[8803:17]", "socket:[9]", "home/u/file"
    fds: list[int] = []  # the descriptor passed in for each key
    process_group: int | None = None  # joined by CRIU, and so by a root that does not lead its own group
    foreground_tty_fd: int | None = None  # its foreground group is set to the root's before anything runs
    session_tty_fd: int | None = None  # acquired by the root, a session leader, before it forks
    foreground_pgid: int = 0
    personality: int = 0  # of the whole tree; CRIU does not restore it from the images
    freeze_dir: str | None = None  # the cgroup of the restored processes: they are left frozen before they run
    shell_job: bool = True
    file_locks: bool = True
    clocks_ahead_ns: tuple[int, int] = (0, 0)  # see images/clocks.py
    log_level: int = 1  # errors only: every line costs a write


class RunningRestore(msgspec.Struct):
    """A restore in progress.  The caller reaps the worker, and the driver unless that is a thread (PID 0)."""

    worker_pid: int
    driver_pid: int
    images_fd: int  # CRIU opens it through /proc/<the caller>; to be closed when the restore is over


def start_restore(
    request: RestoreRequest,
    place: CriuInstallation,
    driver_end: socket.socket,
    choose_pid: Callable[[], None] = lambda: None,
    started_by: Callable[[Callable[[], int]], int] = lambda start: start(),
    *,
    in_thread: bool = False,
) -> RunningRestore:
    """Start the restore.  libcriu must have been loaded before the root directory was changed.

    `driver_end`: one end of a SEQPACKET socketpair; the driver's messages arrive at the other.
    `choose_pid`: called before the worker and before the driver is created, to avoid the PIDs in the images.
    `started_by`: calls the function that starts the worker, and returns its result.  The guest inherits whatever it
    has changed in the calling thread.
    `in_thread`: make the driver a thread, which saves a fork.  The caller must then live until the restore is over.
    """
    library = libcriu.load(place.library)
    images_fd = os.open(request.images_dir, os.O_RDONLY | os.O_DIRECTORY)
    ours, theirs = worker_socketpair()
    options = ["--restore-sibling"]
    terminal = [] if request.session_tty_fd is None else [os.dup(request.session_tty_fd)]  # CRIU closes those in `fds`
    choose_pid()
    worker = started_by(
        lambda: start_worker(
            place,
            theirs,
            [*request.fds, *terminal],
            options,
            process_group=request.process_group,
            personality=request.personality,
        )
    )
    theirs.close()
    for fd in terminal:
        os.close(fd)
        request = msgspec.structs.replace(request, session_tty_fd=fd)  # the worker's number for it
    choose_pid()
    if in_thread:
        arguments = (request, library, ours, driver_end.dup(), images_fd, worker)
        threading.Thread(target=_drive, args=arguments, name="restore driver", daemon=True).start()
        return RunningRestore(worker, 0, images_fd)
    driver = os.fork()
    if driver == 0:
        try:
            keep = {0, 1, 2, ours.fileno(), driver_end.fileno()}
            if request.foreground_tty_fd is not None:
                keep.add(request.foreground_tty_fd)
            syscalls.close_descriptors_except(keep)  # a copy here would keep a pipe of the guest open
            _drive(request, library, ours, driver_end, images_fd, worker)
        finally:
            os._exit(0)
    ours.close()
    return RunningRestore(worker, driver, images_fd)


def _drive(
    request: RestoreRequest,
    library: ctypes.CDLL,
    service: socket.socket,
    control: socket.socket,
    images_fd: int,
    worker_pid: int,
) -> None:
    """Carry out the restore, and close both sockets."""
    # An inherited signal handler would interrupt libcriu, which then fails.  This process is in the guest's process
    # group and gets its SIGWINCH, and SIGTTOU would keep it from setting the terminal's foreground group.
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())

    def report(message: dict[str, object]) -> None:
        try:
            control.send(json.dumps(message).encode())
        except OSError:
            pass

    def on_stage(stage: str, pid: int) -> int:
        if stage == "pre-restore" and request.session_tty_fd is not None:
            patch_setsid(worker_pid, request.session_tty_fd)
        if stage == "post-restore":
            report({"at": "gate", "pid": pid, "helpers": [worker_pid, os.getpid()]})
            return 0 if control.recv(16) == GO else -errno.ECANCELED
        if stage == "pre-resume" and request.foreground_tty_fd is not None:
            os.tcsetpgrp(request.foreground_tty_fd, request.foreground_pgid or os.getpgid(pid))
        if stage == "pre-resume" and request.freeze_dir is not None:
            GuestCgroup(request.freeze_dir).hold()
        return 0

    try:
        with libcriu.CriuRequest(library, os.dup(service.fileno())) as call:
            call.call("set_images_dir_fd", images_fd)
            call.call("set_log_file", LOG_FILE)
            call.call("set_log_level", request.log_level)
            call.call("set_shell_job", request.shell_job)
            call.call("set_file_locks", request.file_locks)
            call.call("set_skip_file_rwx_check", True)  # others may chmod a file, and a host may have an old mode
            call.call("set_manage_cgroups_mode", libcriu.CG_MODE_IGNORE)
            call.call("set_network_lock", libcriu.NETWORK_LOCK_SKIP)
            call.call("set_tcp_established", True)
            for key, fd in zip(request.keys, request.fds, strict=True):
                call.call("add_inherit_fd", fd, key)
            call.on_notify(on_stage)
            advance_clocks(request.images_dir, request.clocks_ahead_ns)
            pid = call.perform("restore")
        report({"at": "done", "pid": pid})
    except CriuError as error:
        report({"at": "failed", "ret": error.ret, "errno": error.errno, "function": error.function})
    except (OSError, ValueError) as error:
        report({"at": "failed", "ret": -1, "errno": getattr(error, "errno", 0) or 0, "function": str(error)})
    finally:
        with service, control:
            service.shutdown(socket.SHUT_RDWR)  # ends a worker that has got no request; libcriu has not closed its copy
