"""Creates the zygote's process, with its own session, a cleared environment and a socket as standard input.

A daemon's first zygote is forked from it, so that the modules that both need are loaded once.  Any later one is a new
interpreter, because by then the daemon has threads and the cluster key.
"""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable
from typing import NoReturn

from migrated.linux.process_title import erase_initial_environment, set_title
from migrated.linux.syscalls import close_descriptors_except
from omprotocol import linux_calls

_PASSED_ON = (
    "OPENMOSIX_CRIU_DIR",
    "OPENMOSIX_SHIM_LOG",
    "OPENMOSIX_RUN_DIR",
    "OPENMOSIX_STATE_DIR",
    "OPENMOSIX_ETC_DIR",
)
_REPLY_BYTES = 32
_forked: list[ZygoteProcess] = []


class ZygoteProcess:
    """The daemon's handle of a zygote.  `reap` waits for its end."""

    def __init__(self, pid: int, requests: socket.socket, reap: Callable[[], object]) -> None:
        self.pid, self.requests, self._reap = pid, requests, reap
        self._pidfd = linux_calls.pidfd_open(pid)
        self._asked = self.answers = 0
        requests.setblocking(False)

    async def fork(self, name: str, descriptors: list[int]) -> int:
        """The PID of a new shim.  One for a request that was cancelled gets no specification, and exits."""
        socket.send_fds(self.requests, [name.encode()], descriptors)
        self._asked += 1
        while reply := await asyncio.get_running_loop().sock_recv(self.requests, _REPLY_BYTES):
            self.answers += 1
            if self.answers == self._asked:
                return int(reply)
        raise OSError("the zygote has ended")

    def end(self) -> None:
        """Kill and reap the zygote.  The shims keep running."""
        self.requests.close()
        with contextlib.suppress(ProcessLookupError, ChildProcessError):  # init reaps it if the daemon has detached
            linux_calls.pidfd_send_signal(self._pidfd, signal.SIGKILL)
            self._reap()
        os.close(self._pidfd)


def start_zygote() -> ZygoteProcess:
    """Return the zygote that `fork_zygote` has left, or else start one.  Raises OSError."""
    if _forked:
        return _forked.pop()
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-I", "-m", "migrated.daemon.zygote"],
            stdin=theirs.fileno(),
            stdout=subprocess.DEVNULL,
            cwd="/",
            env=_environment(),
            start_new_session=True,
        )
    return ZygoteProcess(process.pid, ours, process.wait)


def fork_zygote(main: Callable[[], int], *, keeps_stderr: bool) -> None:
    """Fork a zygote that runs `main` at its first request.  The caller must have no thread or secret yet.

    Does nothing if this interpreter would treat file names, assertions or standard streams unlike a new one.
    """
    if sys.getfilesystemencoding() != "utf-8" or sys.flags.optimize or None in (sys.stdin, sys.stdout, sys.stderr):
        return
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        if not (pid := os.fork()):
            _become_zygote(main, theirs, keeps_stderr=keeps_stderr)
    _forked.append(ZygoteProcess(pid, ours, lambda: os.waitpid(pid, 0)))


def _become_zygote(main: Callable[[], int], requests: socket.socket, *, keeps_stderr: bool) -> NoReturn:
    status = 1
    try:
        set_title("zygote")
        os.setsid()
        os.chdir("/")
        os.dup2(requests.fileno(), 0)
        for number in (1,) if keeps_stderr else (1, 2):
            os.dup2(os.open(os.devnull, os.O_RDWR), number)
        close_descriptors_except({0, 1, 2})
        environment = _environment()
        os.environ.clear()
        os.environ.update(environment)
        erase_initial_environment()
        with socket.socket(fileno=os.dup(0)) as waiting:
            is_wanted = waiting.recv(1, socket.MSG_PEEK)  # not by a daemon that refuses to start
        status = main() if is_wanted else 0
    except Exception:
        traceback.print_exc()
    finally:
        os._exit(status)


def _environment() -> dict[str, str]:
    passed_on = {name: os.environ[name] for name in _PASSED_ON if name in os.environ}
    return {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8", **passed_on}
