"""The fixed inputs of a simulation: machines, network and faults."""

import math
from typing import Literal

import msgspec

from balancer.links import LAN, LinkSpeed
from balancer.topology import Topology
from balancer.vector import Aged

_ABSURD = (-4.0, math.nan, 1e18, math.inf, -math.inf)
_JUMP_EVERY_S = 7.0
_JUMP_S = 1000.0
_ROUND_TRIPS = 150  # of a move


class StartCost(msgspec.Struct, frozen=True):
    """The CPU time that a program placed at exec costs each node, its files included.  The defaults are gcc's."""

    home_s: float = 0.041
    host_s: float = 0.062


class World(msgspec.Struct, frozen=True):
    """The machines and the network. One entry per node in `speeds`, `cpus` and `memory` (bytes); nodes are 1..n."""

    speeds: tuple[float, ...]
    cpus: tuple[float, ...] = ()
    memory: tuple[float, ...] = ()
    fixed_cost_s: float = 0.1  # a move freezes its process for this long ...
    bytes_per_s: float = 100e6  # ... plus its size divided by this
    free_moves: bool = False
    places: bool = True  # programs are placed by mosrun; otherwise they start at home
    place_cost_s: float = 0.0  # starting a program elsewhere
    loss: float = 0.0
    liars: tuple[int, ...] = ()  # nodes that always say they are idle, and take everything
    babblers: tuple[int, ...] = ()  # nodes that report impossible loads
    jumpers: tuple[int, ...] = ()  # nodes whose clock jumps back and forth
    detect_s: float = 6.0  # time until all nodes know of a crash; see `omsim target deaths`
    start_cost: StartCost | None = None  # if given, the policy "ours" places at exec, whatever `places` says
    topologies: tuple[Topology, ...] = ()  # by default, every processor is a fast core
    slow_links: dict[int, LinkSpeed] = {}  # by node: the link between it and all others

    def link(self, a: int, b: int) -> LinkSpeed:
        """The link between two nodes."""
        return self.slow_links.get(a) or self.slow_links.get(b) or LAN

    def move_s(self, size_bytes: float) -> float:
        """What a move takes over a fast link."""
        return self.fixed_cost_s + size_bytes / self.bytes_per_s

    def waiting_s(self, a: int, b: int, size_bytes: float) -> float:
        """What the link between two nodes adds to a move."""
        return self.link(a, b).added_s(_ROUND_TRIPS, size_bytes)


class Outage(msgspec.Struct, frozen=True):
    """A temporary failure of some nodes.

    "dead": they crash and lose their jobs. "cut": they reach only each other. "stopped": their daemons stall while
    their jobs keep running.
    """

    at_s: float
    until_s: float
    nodes: tuple[int, ...]
    kind: Literal["dead", "cut", "stopped"] = "dead"


def spoken(world: World, node: int, entries: tuple[Aged, ...], now: float) -> tuple[Aged, ...]:
    """The entries a node actually sends, after falsification if it is one of the world's `liars` or `babblers`."""
    if node not in world.liars and node not in world.babblers:
        return entries
    load = _ABSURD[int(now) % len(_ABSURD)] if node in world.babblers else 0.0
    return tuple(
        (msgspec.structs.replace(entry, load=load, upper=load, flags=0) if entry.node == node else entry, age_s)
        for entry, age_s in entries
    )


def clock_error_s(world: World, node: int, now: float) -> float:
    """By how much the clock of a node is wrong."""
    if node not in world.jumpers:
        return 0.0
    return _JUMP_S * math.sin(int(now / _JUMP_EVERY_S) * 2.0)
