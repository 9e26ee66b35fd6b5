"""A cluster of virtual nodes on one machine, for experiments and tests.

    with Cluster(3) as cluster:
        cluster.nodes[1].run(["showmap"])

The cluster is removed when its owner exits, for whatever reason. It does not touch the machine's network, files or
processes. The only lasting change is that many nodes raise fs.inotify.max_user_watches.
"""

import base64
import contextlib
import itertools
import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from omlab import cgroups, network, state
from omlab.desk import furnish
from omlab.node import Node, wait_for

_KEEPER_TIMEOUT_S = 120.0
_WATCHES_LIMIT = Path("/proc/sys/fs/inotify/max_user_watches")
_WATCHES_PER_NODE = 1 << 15
_serial = itertools.count(1)


class Cluster:
    """A cluster of `count` nodes (1 to 99), numbered from 1. Each runs omdiscd unless `start_daemon` is False.

    name: by default unique to this process, and prefixed with OPENMOSIX_TEST_RUN if that is set.
    quota_percent: CPU time of each node, in percent of one core.
    cores: one CPU list ("0,2-3") per node, or one for all nodes.
    same_key: give all nodes the same cluster key; otherwise each daemon generates its own.
    detached: let the cluster outlive this process, as `omlab up` does.
    different_usr: give every node but the first a /usr that differs from all others (see own_usr.py).
    real_time: let node 1's catcher have real-time priority, as on a real machine, if this machine has any to give.
    desk: make each node like a machine at which somebody works (see desk.py).

    The constructor blocks until the cluster is up. On failure it cleans up and raises OSError or RuntimeError.
    """

    def __init__(
        self,
        count: int,
        *,
        name: str | None = None,
        start_daemon: bool = True,
        quota_percent: int | None = None,
        cores: list[str] | None = None,
        same_key: bool = True,
        detached: bool = False,
        different_usr: bool = False,
        real_time: bool = False,
        desk: bool = False,
    ) -> None:
        if not 1 <= count <= network.NODES_MAX:
            raise ValueError(f"a cluster has 1 to {network.NODES_MAX} nodes, not {count}")
        label = os.environ.get("OPENMOSIX_TEST_RUN", f"lab{os.getpid()}")
        self.name = name or f"{label}-{next(_serial)}"
        state.lab_directory(self.name)
        if cores is not None:
            cores = cores * count if len(cores) == 1 else cores
            if len(cores) != count:
                raise ValueError(f"cores are given for {len(cores)} nodes, but there are {count}")
        _allow_watches(count)
        key = base64.b64encode(os.urandom(32)).decode()
        request = {
            "name": self.name,
            "nodes": count,
            "detached": detached,
            "quota_percent": quota_percent,
            "cores": cores,
            "different_usr": different_usr,
            "keys": [key] * count if same_key else None,
        }
        self._detached = detached
        self._keeper: subprocess.Popen[bytes] | None = subprocess.Popen(
            [sys.executable, "-m", "omlab.keeper"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
            cwd="/",
        )
        try:
            self.nodes = self._make(request)
            if real_time:
                with contextlib.suppress(OSError):  # more programs are then caught too late, and run at home
                    cgroups.allow_real_time(self.name, 1)
            if desk:
                furnish({node: _processors(node, quota_percent) for node in self.nodes.values()})
            if start_daemon:
                for node in self.nodes.values():
                    node.start_daemon(wait=False)
                for node in self.nodes.values():
                    node.wait_for_daemon()
        except BaseException:
            self.down()
            raise
        if detached:
            self._detach()

    def _make(self, request: dict[str, Any]) -> dict[int, Node]:
        assert self._keeper is not None
        assert self._keeper.stdin is not None
        assert self._keeper.stdout is not None
        self._keeper.stdin.write(json.dumps(request).encode() + b"\n")
        self._keeper.stdin.flush()
        line = self._keeper.stdout.readline()
        answer = json.loads(line) if line else {"error": "the keeper died"}
        if "ok" not in answer:
            raise RuntimeError(f"no cluster: {answer['error']}")
        lab = state.load(self.name)
        if lab is None:
            raise RuntimeError(f"no cluster: the record of {self.name} is not readable")
        return open_nodes(lab)

    def _detach(self) -> None:
        assert self._keeper is not None
        for pipe in (self._keeper.stdin, self._keeper.stdout):
            if pipe is not None:
                pipe.close()
        # Do not wait for the keeper: it must outlive us, and the machine's init will reap it.
        self._keeper.returncode = 0
        self._keeper = None

    def down(self) -> None:
        """Remove the cluster and everything in it. Blocks until nothing is left; may be called twice."""
        keeper, self._keeper = self._keeper, None
        if keeper is None:
            return
        for node in getattr(self, "nodes", {}).values():
            if node.daemon is not None:
                node.daemon.close()
        for pipe in (keeper.stdin, keeper.stdout):
            if pipe is not None:
                try:
                    pipe.close()
                except BrokenPipeError:
                    pass
        if self._detached and keeper.poll() is None:
            keeper.terminate()
        try:
            keeper.wait(_KEEPER_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            keeper.kill()
            keeper.wait()
            take_down(self.name)
            raise

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.down()

    def wait_for(self, predicate: Callable[[], Any], what: str, timeout_s: float = 60.0) -> Any:
        """Poll until the predicate returns a true value, and return that. Raises TimeoutError naming `what`."""
        return wait_for(predicate, what, timeout_s)

    def logs(self) -> str:
        """Return the logs of all daemons, for the message of a failed test."""
        return "".join(f"--- node {number}\n{node.log()}" for number, node in self.nodes.items())


def open_nodes(lab: state.Lab) -> dict[int, Node]:
    """Return the nodes of a running cluster, by node number."""
    return {number: Node(lab.name, number, init, lab.keeper.pid) for number, init in lab.nodes.items()}


def take_down(name: str, timeout_s: float = 60.0) -> list[str]:
    """Remove a cluster by name, even if its keeper process has died. Blocks.

    Returns one line for each thing that could not be removed, normally none.
    """
    directory = state.lab_directory(name)
    keeper = _keeper_of(name)
    if keeper is not None:
        _stop(keeper, timeout_s)
    lab = state.load(name)
    if lab is not None:
        for process in lab.nodes.values():
            if process.runs():
                os.kill(process.pid, 9)
    left = [f"cgroup {group}" for group in cgroups.remove_lab_groups(name)]
    if directory.exists():
        state.remove(name)
    return left


def _processors(node: Node, quota_percent: int | None) -> list[int]:
    """The cores of a node, or as many of them as its quota can keep busy."""
    cores = sorted(os.sched_getaffinity(node.init_pid))
    return cores[: math.ceil(quota_percent / 100)] if quota_percent else cores


def _keeper_of(name: str) -> state.LabProcess | None:
    try:
        record = json.loads((state.lab_directory(name) / "maker").read_text())
        keeper = state.LabProcess(**record)
    except OSError, ValueError, TypeError:
        return None
    return keeper if keeper.runs() else None


def _stop(keeper: state.LabProcess, timeout_s: float) -> None:
    try:
        os.kill(keeper.pid, 15)
        end = time.monotonic() + timeout_s
        while keeper.runs():
            if time.monotonic() > end:
                os.kill(keeper.pid, 9)
            time.sleep(0.02)
    except ProcessLookupError:
        pass


def _allow_watches(nodes: int) -> None:
    """Raise the inotify watch limit. Each node needs as many watches as a real machine, but all share one limit."""
    running = filter(None, map(state.load, state.names()))
    wanted = (nodes + sum(len(lab.nodes) for lab in running)) * _WATCHES_PER_NODE
    with contextlib.suppress(OSError):  # if the limit is not writable, the nodes report what they cannot watch
        if int(_WATCHES_LIMIT.read_text()) < wanted:
            _WATCHES_LIMIT.write_text(str(wanted))
