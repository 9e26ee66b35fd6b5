"""The cluster of the test, and the two nodes of it on which a round is played."""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Collection, Iterator
from typing import Any

from omlab.cluster import Cluster
from omlab.node import DAEMON_LOG, Node
from omprotocol.errors import EXIT_NO_DAEMON, MosixError
from tests.soak.combinations.plans import Timing
from tests.soak.combinations.tally import Tally
from tests.support.clusters import ask, configure, own_cluster, start_daemons, wait_for_map
from tests.support.placed_lab import wait_until_placing

PATIENCE_S = 180.0
_FIRST_POLL_S, _LAST_POLL_S = 0.05, 1.0


@contextlib.contextmanager
def combinations_lab(
    name: str, hosts: int, timing: Timing, *, is_balanced: bool = False, desk: bool = False
) -> Iterator[Cluster]:
    """Its first node is home.  Only the plans send processes away, unless `is_balanced`: then a node has one core."""
    cpus = sorted(os.sched_getaffinity(0))
    cores = [str(cpus[node % len(cpus)]) for node in range(1 + hosts)] if is_balanced else None
    with own_cluster(1 + hosts, name, start_daemon=False, real_time=True, cores=cores, desk=desk) as cluster:
        for node in cluster.nodes.values():
            configure(node, timing.settings + '[balancing]\npolicy = "none"\n' * (not is_balanced))
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        wait_until_placing(cluster.nodes[1])
        yield cluster


class Stage:
    """What a round shares with its work.  `while_waiting` is called again and again during `until`."""

    def __init__(self, home: Node, host: Node, while_waiting: Callable[[], None]) -> None:
        self.home, self.host = home, host
        self.is_host_up = threading.Event()
        self.tally = Tally.empty()
        self.notes: list[str] = []
        self.signalled: set[int] = set()
        """The workers to which the plan has sent a signal."""
        self.given_up: set[int] = set()
        """Those that were killed because their recovery would not have been exact."""
        self._while_waiting = while_waiting
        self._log_starts = {node: node.path_of(DAEMON_LOG).stat().st_size for node in (home, host)}

    def note(self, text: str) -> None:
        """Add a line to the history that is kept of a wrong round."""
        self.notes.append(f"{time.strftime('%T')} {text}")

    def log(self, node: Node) -> str:
        """Since the round began."""
        with node.path_of(DAEMON_LOG).open(errors="replace") as log:
            log.seek(self._log_starts[node])
            return log.read()

    def until(self, holds: Callable[[], object], what: str) -> None:
        """Unlike `Node.wait_for`, it asks seldom and lets errors through."""
        end, pause_s = time.monotonic() + PATIENCE_S, _FIRST_POLL_S
        while not holds():
            if time.monotonic() > end:
                raise TimeoutError(f"waited {PATIENCE_S:g} s for {what}")
            time.sleep(pause_s := min(1.3 * pause_s, _LAST_POLL_S))
            self._while_waiting()

    def is_alive(self, pid: int) -> bool:
        try:
            return self.home.path_of(f"/proc/{pid}/exe").exists()
        except ProcessLookupError:
            return False

    def is_away(self, pid: int) -> bool:
        try:
            return ask(self.home, "process.get", pid=pid)["where"] == self.host.number
        except MosixError:
            if self.is_alive(pid):
                raise
            return False

    def rows(self, pids: Collection[int]) -> list[dict[str, Any]]:
        """What `process.list` says of those that are away."""
        rows = ask(self.home, "process.list")["processes"] if pids else []
        return [row for row in rows if row["pid"] in pids and row["where"] == self.host.number]

    def migrate(self, pid: int, to: int) -> bool:
        """Returns whether it has moved.  A move may be refused or fail, but raises MosixError if it hangs."""
        try:
            ask(self.home, "migrate", pid=pid, to=to)
        except MosixError as error:
            if error.code == "timeout" or error.exit_status == EXIT_NO_DAEMON:
                raise
            self.note(f"migrate {pid} {to}: {error}")
            return False
        return True
