"""Runs the pools of fill_job.py on virtual nodes.  Home has one core, and the hosts share another."""

import contextlib
import json
import os
import shutil
from collections.abc import Iterator
from typing import Any
from unittest import mock

from bench import pools_job, rig
from bench.fill import fill_job
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omlab.process import PIPE, NodeProcess
from omprotocol.control import request
from omprotocol.paths import Paths
from omprotocol.processor_count import EMULATED_VARIABLE
from tests.support import toolsets

PYTHON = f"{toolsets.PYTHON.prefix}/bin/python"
_ERRORS = "/tmp/fill.log"


@contextlib.contextmanager
def nodes(count: int, mbit: float, cpus: int = 1) -> Iterator[Cluster]:
    """Nodes without daemons, which claim `cpus` processors each.  Only home has the tools.  `mbit` 0: no limit."""
    first, second = map(str, sorted(os.sched_getaffinity(0))[:2])
    with (
        mock.patch.dict(os.environ, {EMULATED_VARIABLE: str(cpus)}),
        rig.nodes_on([first, *[second] * (count - 1)]) as cluster,
    ):
        for node in cluster.nodes.values():
            node.limit_rate(mbit)
        equip(cluster.nodes[1])
        yield cluster


def equip(node: Node) -> None:
    """Give the node the tools and the programs."""
    toolsets.mount(node)
    for program in (fill_job, pools_job):
        shutil.copy(str(program.__file__), node.path_of(ORDINARY_HOME))


def ask(node: Node, verb: str, **arguments: object) -> Any:
    """Call a control verb of the node's daemon."""
    return request(verb, arguments, timeout_s=rig.TIMEOUT_S, paths=Paths(run_dir=node.path_of("/run/openmosix")))


class RunningPool:
    """Its workers start with the first batch."""

    def __init__(self, home: Node, job: NodeProcess) -> None:
        self._home, self._job = home, job
        self._line()

    def begin(self, seconds: float) -> None:
        """Give each worker a task of so much CPU time."""
        assert self._job.stdin is not None
        self._job.stdin.write(b"%f\n" % seconds)

    def batch(self) -> dict[int, float]:
        """Have each worker do a short task.  Returns their CPU times so far, by PID."""
        self.begin(0)
        return {int(pid): cpu_s for pid, cpu_s in json.loads(self._line()).items()}

    def _line(self) -> bytes:
        assert self._job.stdout is not None
        if not (line := self._job.stdout.readline()):
            raise RuntimeError(f"the pool has ended:\n{self._home.path_of(_ERRORS).read_text()}")
        return line


@contextlib.contextmanager
def pool_on(home: Node, pool: str, workers: int, *, on_dask: bool = False) -> Iterator[RunningPool]:
    """Blocks until the main program has its data.  The workers end with the cluster at the latest."""
    argv = [PYTHON, "fill_job.py", pool, str(workers)]
    # --wide leaves a program alone if its affinity has fewer processors than its node claims.
    wide = [f"{EMULATED_VARIABLE}=1", "mosrun", "--wide"]
    argv = ["env", "OPENBLAS_NUM_THREADS=1", *([*argv, home.address] if on_dask else [*wide, *argv])]
    with home.popen(argv, user=ORDINARY_USER, directory=ORDINARY_HOME, stdin=PIPE, stdout=PIPE, stderr=_ERRORS) as job:
        yield RunningPool(home, job)
