"""Starts a pool on virtual nodes that claim many processors, and lets the daemons spread it."""

import time
from collections import Counter

from bench import rig
from bench.fill import lab
from bench.fill.model import GIVEN_UP_S, Shape

_LOOK_S = 0.5
_ONLY_MOVES = "[balancing]\nplace_at_exec = false\n"


def emulated(nodes: int, cpus: int, mbit: float) -> Shape:
    """The shape of such a cluster."""
    return Shape(nodes, cpus, mbit, (1.0, 1 / (nodes - 1)))


def seconds_until_full(pool: str, shape: Shape) -> float:
    """From the start of the workers.  Raises TimeoutError if the hosts are not full within GIVEN_UP_S."""
    with (
        lab.nodes(shape.nodes, shape.mbit, shape.cpus) as cluster,
        rig.daemons(cluster, _ONLY_MOVES),
        lab.pool_on(home := cluster.nodes[1], pool, shape.nodes * shape.cpus) as running,
    ):
        began = time.monotonic()
        running.begin(10 * GIVEN_UP_S)
        while time.monotonic() - began < GIVEN_UP_S:
            away = Counter(one["node"] for one in lab.ask(home, "away")["away"])
            if all(away[host] == shape.cpus for host in range(2, shape.nodes + 1)):
                return time.monotonic() - began
            time.sleep(_LOOK_S)
        raise TimeoutError(f"the hosts are not full after {GIVEN_UP_S:.0f} s; try fewer nodes or processors")
