"""Two virtual nodes, of which the first places the programs that it is told to and moves no process away."""

import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from omlab.cluster import Cluster
from omlab.node import DAEMON_LOG, Node
from omlab.process import PIPE, NodeProcess
from omprotocol import linux_calls
from tests.support.clusters import ask, configure, own_cluster, wait_for_map

SHELL = os.path.realpath("/bin/sh")
PATIENT = "[timeouts]\nscale = 4\n"
"""Settings for a home that waits for its host although other tests take the processors."""
_ALL = '[balancing]\nplace_at_exec = "all"\n'
PLACING = PATIENT + _ALL
"""The same, for a home that places every program."""
PLACING_DAEMON = (sys.executable, str(Path(__file__).with_name("placing_daemon.py")))


class PlacedLab:
    """Make it with `placed_lab`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.home, self.host = cluster.nodes.values()
        self.daemons: dict[Node, NodeProcess] = {}

    def start_daemons(self) -> None:
        """Start those that do not run, and wait until a program can be placed."""
        for node in (self.home, self.host):
            if node in self.daemons and self.daemons[node].poll() is not None:
                self.daemons.pop(node).close()
            if node not in self.daemons:
                command = [*PLACING_DAEMON, "-n", "-i", "eth1"]
                self.daemons[node] = node.popen(command, stdout=DAEMON_LOG, stderr=DAEMON_LOG)
        wait_for_map(self.cluster)
        self.wait_until_placing()

    def wait_until_placing(self) -> None:
        """Start shells until one is placed."""
        self.home.wait_for(self._places, "a placed program")

    def _places(self) -> bool:
        with self.ordered_shell("echo; read line") as shell:
            assert shell.stdin is not None
            assert shell.stdout is not None
            shell.stdin.write(b"\n")
            is_placed = bool(shell.stdout.read(1)) and self.is_placed(shell.pid)
            shell.stdin.write(b"\n")
            return shell.wait() == 0 and is_placed

    def ordered_shell(self, script: str) -> NodeProcess:
        """A process that reads a line, and then starts a shell with `script`, which the catcher expects."""
        command = [SHELL, "-c", 'echo; read line; exec "$0" -c "$1"', SHELL, script]
        process = self.home.popen(command, user="om", stdin=PIPE, stdout=PIPE, directory="/tmp")
        try:
            assert process.stdout is not None
            process.stdout.read(1)
            self.ask("process.place", pid=process.pid, to=self.host.number, program=SHELL)
        except BaseException:
            process.close()
            raise
        return process

    def ask(self, verb: str, **args: Any) -> dict[str, Any]:
        """A control request to home's daemon."""
        return ask(self.home, verb, **args)

    def is_placed(self, pid: int) -> bool:
        """Whether a placer lists the process."""
        return is_placed(self.home, pid)


def is_placed(home: Node, pid: int) -> bool:
    """Whether a placer of `home` lists the process."""
    return any(home.path_of("/run/openmosix/placers").glob(f"*/jobs/{pid}.*"))


def wait_until_placing(home: Node) -> None:
    """Wait until `mosrun -2` places a program: home has a catcher, and has heard that node 2 takes jobs."""

    def places() -> bool:
        with home.popen(["mosrun", "-2", SHELL, "-c", "echo; read line"], user="om", stdin=PIPE, stdout=PIPE) as shell:
            return bool(shell.stdout.read(1)) and is_placed(home, shell.pid)

    home.wait_for(places, "a placed program")


@contextlib.contextmanager
def placed_lab(name: str, migration_settings: str = "", *, is_scaled: bool = True) -> Iterator[PlacedLab]:
    """A lab that is ready to place.  `migration_settings`: lines for the section `migration` of both nodes."""
    with own_cluster(2, name, start_daemon=False, real_time=True) as cluster:
        lab = PlacedLab(cluster)
        for node in cluster.nodes.values():
            configure(node, f'{PLACING if is_scaled else _ALL}policy = "none"\n[migration]\n{migration_settings}')
        try:
            lab.start_daemons()
            yield lab
        finally:
            for daemon in lab.daemons.values():
                daemon.close()


def processes_named(node: Node, name: str) -> list[int]:
    """The node's PIDs of the living processes with this command name."""
    found = []
    for pid in node.processes():
        with contextlib.suppress(OSError):  # it has ended
            before, _, after = node.path_of(f"/proc/{pid}/stat").read_text().rpartition(") ")
            found += [pid] * (before.endswith(f"({name}") and after[0] != "Z")
    return found


def send_signal(node: Node, pid: int, number: signal.Signals) -> None:
    """Signal a process of the node, without the delay of starting `kill` there.  It may have ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError), contextlib.ExitStack() as stack:
        stack.callback(os.close, directory := os.open(node.path_of(f"/proc/{pid}"), os.O_DIRECTORY))
        linux_calls.pidfd_send_signal(directory, number)
