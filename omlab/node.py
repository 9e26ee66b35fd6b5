"""The handle through which tests and the omlab command control one virtual node."""

import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from subprocess import CalledProcessError, CompletedProcess
from typing import Any

from omlab import network, state
from omlab.process import NULL, PIPE, NodeProcess

DAEMON_LOG = "/var/log/omdiscd.log"
_CONTROL_SOCKET = "/run/openmosix/control"
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# The only variables inherited from our environment. TMPDIR and the like would name paths that the node lacks.
_KEPT = ("LANG", "LC_ALL", "TERM", "OPENMOSIX_TEST_RUN", "OPENMOSIX_EMULATED_CPUS")
_POLL_S = 0.02


class Node:
    """Node `number` of the cluster `lab`; `init` is its PID 1, `keeper_pid` the cluster's keeper."""

    def __init__(self, lab: str, number: int, init: state.LabProcess, keeper_pid: int) -> None:
        self.lab = lab
        self.number = number
        self.address = network.address(number)
        self._init = init
        self._keeper_pid = keeper_pid
        self._daemon: NodeProcess | None = None

    def __repr__(self) -> str:
        return f"Node({self.lab}:{self.number})"

    def popen(
        self,
        argv: list[str],
        *,
        user: str | None = None,
        environment: dict[str, str] | None = None,
        **options: Any,
    ) -> NodeProcess:
        """Start a program in the node. `user` is a name such as "om" (default: root); see NodeProcess for `options`."""
        request_socket = state.lab_directory(self.lab) / f"node{self.number}.socket"
        everything = {name: os.environ[name] for name in _KEPT if name in os.environ}
        commands = Path(sys.executable).parent
        everything |= {
            "PATH": f"{commands}:{_PATH}",
            "SHELL": "/bin/bash",
            "LANG": os.environ.get("LANG", "C.UTF-8"),
            "OMLAB_NODE": str(self.number),
            "OPENMOSIX_SHARED_CORES": "1",
            "OPENMOSIX_HPC": "/run/openmosix/hpc",
            **(environment or {}),
        }
        return NodeProcess(request_socket, argv, user=user, environment=everything, **options)

    def run(
        self,
        argv: list[str],
        *,
        user: str | None = None,
        check: bool = True,
        timeout_s: float = 60.0,
        data: bytes = b"",
        directory: str | None = None,
        environment: dict[str, str] | None = None,
    ) -> CompletedProcess[str]:
        """Run a program to completion and capture its output as text.

        Raises CalledProcessError, with both outputs attached, if `check` is set and the status is not 0. On timeout,
        kills the program and raises TimeoutExpired.
        """
        with self.popen(
            argv,
            user=user,
            directory=directory,
            environment=environment,
            stdin=PIPE if data else NULL,
            stdout=PIPE,
            stderr=PIPE,
        ) as process:
            done = process.completed(*process.communicate(data, timeout_s))
        if check and done.returncode != 0:
            error = CalledProcessError(done.returncode, done.args, done.stdout, done.stderr)
            error.add_note(f"on {self}:\n{done.stdout}{done.stderr}")
            raise error
        return done

    def path_of(self, path: str) -> Path:
        """Translate a path inside the node into a path that works from outside it."""
        return Path(f"/proc/{self._init.pid}/root") / path.lstrip("/")

    @property
    def init_pid(self) -> int:
        """The PID of the node's init process, as seen from outside the node."""
        return self._init.pid

    @property
    def enter(self) -> list[str]:
        """A command prefix that enters all namespaces of the node. A process started this way cannot migrate."""
        return ["nsenter", "-t", str(self._init.pid), "-a", "--"]

    def link(self, state_wanted: str, loss_percent: float = 0.0) -> None:
        """Set the node's link to "down", "up" or "loss" (drop `loss_percent` of the packets in each direction)."""
        network.set_link(self._keeper_pid, self.number, state_wanted, loss_percent)

    def delay(self, delay_ms: float) -> None:
        """Let every packet to this node arrive `delay_ms` later; 0 ends the delay."""
        network.set_delay(self._keeper_pid, self.number, delay_ms)

    def limit_rate(self, mbit: float) -> None:
        """Limit the node's link to so many Mbit/s in each direction; 0 ends the limit."""
        network.set_rate(self._keeper_pid, self.init_pid, self.number, mbit)

    def wait_for(self, predicate: Callable[[], Any], what: str, timeout_s: float = 60.0) -> Any:
        """Poll until the predicate returns a true value, and return that. Raises TimeoutError naming `what`.

        An exception in the predicate counts as false. The last one is included in the timeout message.
        """
        return wait_for(predicate, f"{what} on node {self.number}", timeout_s)

    def start_daemon(
        self,
        *,
        wait: bool = True,
        arguments: tuple[str, ...] = ("-n", "-i", "eth1"),
        environment: dict[str, str] | None = None,
    ) -> NodeProcess:
        """Start omdiscd, logging to DAEMON_LOG, and wait for it if `wait`. Raises RuntimeError if it exits."""
        command = str(Path(sys.executable).parent / "omdiscd")
        self._daemon = self.popen([command, *arguments], stdout=DAEMON_LOG, stderr=DAEMON_LOG, environment=environment)
        if wait:
            self.wait_for_daemon()
        return self._daemon

    def wait_for_daemon(self, timeout_s: float = 60.0) -> None:
        """Wait until the control socket accepts connections. Raises RuntimeError with the log if the daemon exits."""

        def answers() -> bool:
            if self._daemon is not None and (status := self._daemon.poll()) is not None:
                raise RuntimeError(f"omdiscd ended with status {status} on {self}:\n{self.log()}")
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
                probe.connect(str(self.path_of(_CONTROL_SOCKET)))
            return True

        wait_for(answers, f"the daemon on node {self.number}", timeout_s, fatal=RuntimeError)

    def kill_daemon(self, number: int = signal.SIGKILL, timeout_s: float = 60.0) -> int:
        """Send the daemon a signal and wait for it to exit. Returns its exit status, negative for a signal."""
        if self._daemon is None:
            raise RuntimeError(f"no daemon was started on {self} by this object")
        self._daemon.send_signal(number)
        status = self._daemon.wait(timeout_s)
        self._daemon.close()
        self._daemon = None
        return status

    @property
    def daemon(self) -> NodeProcess | None:
        """The daemon this object started."""
        return self._daemon

    def log(self) -> str:
        """The daemon's log so far."""
        try:
            return self.path_of(DAEMON_LOG).read_text(errors="replace")
        except OSError:
            return ""

    def processes(self) -> list[int]:
        """Return the node-local PIDs of all processes in the node, including guests in nested PID namespaces."""
        return sorted(int(name) for name in os.listdir(self.path_of("/proc")) if name.isdigit())


def wait_for(
    predicate: Callable[[], Any], what: str, timeout_s: float = 60.0, fatal: type[Exception] | None = None
) -> Any:
    """Poll until the predicate returns a true value, and return that. Raises TimeoutError naming `what`.

    An exception in the predicate counts as false, unless it is of the type `fatal`.
    """
    end = time.monotonic() + timeout_s
    last: Exception | None = None
    while True:
        try:
            if found := predicate():
                return found
        except Exception as error:
            if fatal is not None and isinstance(error, fatal):
                raise
            last = error
        if time.monotonic() > end:
            raise TimeoutError(f"waited {timeout_s:g} s for {what}" + (f" ({last})" if last else ""))
        time.sleep(_POLL_S)
