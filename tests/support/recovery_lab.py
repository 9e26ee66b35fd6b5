"""A cluster whose hosts can be lost, and a job whose output shows whether a recovery was right."""

import contextlib
import hashlib
import os
import re
import signal
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from omlab.node import Node
from omlab.process import PIPE
from omprotocol import linux_calls
from tests.support.clusters import ask, configure, own_cluster
from tests.support.fault_lab import LEASE_S, PYTHON, FaultLab

CHAIN = Path(__file__).parents[1] / "e2e" / "programs" / "chain.py"
FREQUENT = "point_share = 0.3\npoint_interval_s = 0.1\n"
"""Settings for a point every few tenths of a second."""


@contextlib.contextmanager
def recovery_lab(name: str, *settings: str) -> Iterator[FaultLab]:
    """One node for each of `settings`, which go into [migration].  A silent host is given up as soon as is safe."""
    with own_cluster(len(settings), name, start_daemon=False) as cluster:
        for node, own in zip(cluster.nodes.values(), settings, strict=True):
            patience = "" if "recover_after_s" in own else "recover_after_s = 1\n"
            configure(node, f"[migration]\nlease_s = {LEASE_S}\n{patience}{own}")
            node.path_of("/tmp/chain.py").write_bytes(CHAIN.read_bytes())
        yield FaultLab(cluster)


def outlook(home: Node, pid: int) -> dict[str, Any]:
    """The row of a process in `process.list`."""
    return next(row for row in ask(home, "process.list")["processes"] if row["pid"] == pid)


def needs_consent(row: dict[str, Any]) -> bool:
    """Whether this row of `process.list` is of a job that waits because its recovery would not be exact."""
    return bool(row.get("waiting")) and row["why_lost_code"] == "recovery-inexact"


def losses(home: Node) -> tuple[int, int]:
    """How many of this node's jobs have been recovered, and how many killed."""
    rows = ask(home, "report", node=home.number)["nodes"][str(home.number)]["rows"]
    return sum(row["recovered"] for row in rows), sum(row["lost"] for row in rows)


def reported_losses(home: Node) -> dict[int, str]:
    """The processes that the node's log reports as killed with their host, each with the reason."""
    return {int(pid): why for pid, why in re.findall(r"process\.lost pid=(\d+) .* not_recovered=(.+)", home.log())}


def guest_shims(host: Node, pid: int = 0) -> set[int]:
    """The shims of all guests, or of the one with this PID at home."""
    return {guest["shim_pid"] for guest in ask(host, "guests")["guests"] if pid in (0, guest["pid"])}


def crash(host: Node, shims: Iterable[int], signo: int = signal.SIGKILL) -> None:
    """Kill these shims, and so their guests.  To home that looks like a host that has rebooted."""
    for shim in shims:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
            process = os.open(host.path_of(f"/proc/{shim}"), os.O_DIRECTORY)
            try:
                linux_calls.pidfd_send_signal(process, signo)
            finally:
                os.close(process)


def crash_guests(host: Node) -> None:
    """`crash` for all guests."""
    crash(host, guest_shims(host))


class Chain:
    """Runs chain.py as an ordinary user on `home`.  `prefix`: a command that starts it."""

    def __init__(self, home: Node, name: str, *options: str, prefix: tuple[str, ...] = ()) -> None:
        self.home = home
        self.log = home.path_of(f"/tmp/{name}")
        self.log.unlink(missing_ok=True)
        argv = [*prefix, PYTHON, "/tmp/chain.py", f"/tmp/{name}", *options]
        self.process = home.popen(argv, user="om", stdin=PIPE, stdout=PIPE, directory="/tmp")
        self.pid = self.process.pid
        self._said: list[str] = []
        self._signals = 0
        assert self.process.stdout is not None
        assert self.process.stdout.read(6) == b"ready\n"

    def __enter__(self) -> Chain:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        if self.process.returncode is None:
            self.process.wait()
        self.process.close()

    def move(self, to: int | str = 2) -> dict[str, Any]:
        return ask(self.home, "migrate", pid=self.pid, to=to)

    @property
    def node(self) -> int:
        """Where it runs; 0 is at home."""
        return int(outlook(self.home, self.pid)["where"])

    def say(self, word: str) -> None:
        """Send it a line of input, and a signal."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{word}\n".encode())
        self._said.append(word)
        os.kill(self.process.host_pid, signal.SIGRTMIN)
        self._signals += 1

    def goes_on(self) -> None:
        """Wait until it has made further links."""
        size = self.log.stat().st_size
        self.home.wait_for(lambda: self.log.stat().st_size > size + 100, "further links")

    def until_recoverable(self) -> None:
        self.home.wait_for(lambda: outlook(self.home, self.pid).get("repeat_s") is not None, "a recovery point")

    def until_home(self) -> None:
        """Wait until it runs at home; fail if it ends instead."""
        self.home.wait_for(lambda: self.process.poll() is not None or not self.node, "its recovery")
        assert self.process.returncode is None, self.home.log()[-2000:]

    def ends(self) -> None:
        """End it, and assert that its output and its file are one unbroken chain with all that it was sent."""
        self.home.wait_for(lambda: self.log.read_text().count(" signal\n") >= self._signals, "all signals")
        output, _ = self.process.communicate(b"end\n")
        assert self.process.returncode == 7
        assert output == self.log.read_bytes()
        words = words_of(output)
        assert [word for word in words if word in self._said] == self._said
        assert words.count("signal") == self._signals

    def was_killed(self) -> None:
        """Assert that its parent saw SIGKILL, and that nothing was repeated before."""
        output, _ = self.process.communicate()
        assert self.process.returncode == -signal.SIGKILL
        words_of(output)
        words_of(self.log.read_bytes())


def words_of(chain: bytes) -> list[str]:
    """The words of a chain.  Raises AssertionError if it is broken."""
    value, words = "", []
    for number, line in enumerate(chain.decode().splitlines()):
        found, word = line.split()
        value = hashlib.sha256(f"{value}{word}".encode()).hexdigest()[:16]
        assert found == value, f"link {number} is broken"
        words.append(word)
    return words
