"""One run of an entry on three new nodes with daemons, and what the cluster has to say about it."""

import contextlib
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from omdiscd.accounting.service import SAMPLE_S
from omlab.cluster import Cluster
from omlab.process import NodeProcess
from omprotocol.paths import Paths
from tests.corpus import runs
from tests.corpus.entries import Entry
from tests.corpus.stress import Stress
from tests.support.clusters import ask, wait_for_map
from tests.support.placed_lab import processes_named
from tests.support.speed import store_speed

_POLL_S = 0.5
_FAULT = re.compile(r"\b(ERROR|CRITICAL) |\.recall_failed |\bprocess\.(lost|recovered|not_\w+) ")
"""The lines of the shims have a level, and those of the daemon have none."""
_TRACEBACK = "Traceback (most recent call last)"
_LOGGED_RECALL = re.compile(r"process\.recalled pid=(\d+) why=['\"]?(.*?)['\"]?$", re.MULTILINE)
_LOGGED_STAY = re.compile(r"(?:placement\.resting .*why|move\.failed .*error)=['\"]?(.*?)['\"]?$", re.MULTILINE)


class Trial(msgspec.Struct):
    """`recalls` and `stays` count by cause.  `faults` are the log's lines for failed recalls, errors and tracebacks."""

    run: runs.Run
    placed: int
    moves: int
    away_cpu_s: float
    recalls: dict[str, int]
    stays: dict[str, int]
    faults: list[str]


class TrialCluster:
    """Make it with `trial_cluster`."""

    def __init__(self, cluster: Cluster, stress: Stress | None) -> None:
        self.cluster, self.home, self._stress = cluster, cluster.nodes[1], stress
        self._starts: set[tuple[float, int, str, str]] = set()

    def run(self, entry: Entry, inputs: list[Path], deadline_s: float) -> Trial:
        """Run the entry.  The counts include those of earlier runs on this cluster.  Blocks."""
        run = runs.run(self.home, entry, inputs, deadline_s, self._accompany)
        time.sleep(2 * SAMPLE_S)  # until the hosts have counted the last jobs
        self._note_starts()
        rows = [row for counts in ask(self.home, "report")["nodes"].values() for row in counts["rows"]]
        placed, moves, cpu_s = (sum(row[name] for row in rows) for name in ("placed", "moves", "cpu_s"))
        logs = self.cluster.logs()
        logged = [(int(pid), why) for pid, why in _LOGGED_RECALL.findall(logs)]
        recalls = _counted([why for _, why in logged + [one for one in self._with("came home") if one not in logged]])
        stays = _counted([why for _, why in self._with("stayed")] + _LOGGED_STAY.findall(logs))
        return Trial(run, placed, moves, cpu_s, recalls, stays, faults_in(logs))

    def _accompany(self, process: NodeProcess, is_running: Callable[[], bool]) -> None:
        with ThreadPoolExecutor(1) as thread:
            moves = thread.submit(self._stress.move_at_random, process, is_running) if self._stress else None
            while is_running():
                runs.has_ended(process, _POLL_S)
                self._note_starts()
            if moves:
                moves.result()

    def _note_starts(self) -> None:
        """The daemon lists only the latest starts."""
        starts = ask(self.home, "balancing.decisions")["starts"]
        self._starts.update((one["at"], one["pid"], one["what"], one["why"]) for one in starts)

    def _with(self, outcome: str) -> list[tuple[int, str]]:
        """The PID and the cause of each start with this outcome."""
        return [(pid, why) for _, pid, what, why in self._starts if what == outcome]


@contextlib.contextmanager
def trial_cluster(name: str, stress_seed: str | None = None) -> Iterator[TrialCluster]:
    """Three nodes that are ready to place and move.  Without a seed, they have no settings at all."""
    with runs.nodes(3, name) as cluster, contextlib.ExitStack() as stack:
        home = cluster.nodes[1]
        stress = None if stress_seed is None else Stress(home, stress_seed)
        for node in cluster.nodes.values():
            store_speed(node.path_of(str(Paths.state_dir)))  # equal speeds, whatever else runs on the machine
            if stress and node is home:
                stack.enter_context(stress.start_daemon())
            else:
                node.start_daemon(wait=False)
        wait_for_map(cluster)
        home.wait_for(lambda: processes_named(home, "om-catcher"), "the catcher")
        yield TrialCluster(cluster, stress)


def faults_in(logs: str) -> list[str]:
    """The lines that report an error, a failed recall or a lost process, and those that a traceback follows."""
    lines = logs.splitlines()
    return [
        line for line, after in zip(lines, [*lines[1:], ""], strict=False) if _FAULT.search(line) or _TRACEBACK in after
    ]


def causes_in(logs: str) -> tuple[dict[str, int], dict[str, int]]:
    """The causes of the recalls and of the refusals that the logs have, each with its count."""
    return _counted([why for _, why in _LOGGED_RECALL.findall(logs)]), _counted(_LOGGED_STAY.findall(logs))


def _counted(causes: list[str]) -> dict[str, int]:
    """Causes that differ only in their numbers count as one."""
    return dict(Counter(re.sub(r"\d+", "N", cause) for cause in causes).most_common())
