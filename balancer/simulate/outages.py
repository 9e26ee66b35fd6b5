"""Applies a scenario's outages and reports the resulting membership to the live nodes."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from balancer.events import BalancerEvent, MembersChanged
from balancer.simulate.machine import Machine
from balancer.simulate.network import Network
from balancer.simulate.world import Outage, World


class _Simulation(Protocol):
    """The part of `balancer.simulate.cluster.Simulation` that outages act on."""

    world: World
    now: float
    machines: dict[int, Machine]
    network: Network

    def at(self, when: float, action: Callable[[], None]) -> None: ...
    def kill(self, node: int) -> None: ...
    def revive(self, node: int) -> None: ...
    def feed(self, node: int, event: BalancerEvent) -> None: ...


class Outages:
    """Schedules the outages of one simulation."""

    def __init__(self, simulation: _Simulation, outages: Iterable[Outage]) -> None:
        self._simulation = simulation
        for outage in outages:
            simulation.at(outage.at_s, partial(self._begin, outage))
            simulation.at(outage.until_s, partial(self._end, outage))

    def _begin(self, outage: Outage) -> None:
        simulation = self._simulation
        if outage.kind == "dead":
            for node in outage.nodes:
                simulation.kill(node)
        else:
            simulation.network.cut(outage.nodes, together=outage.kind == "cut")
        if outage.kind != "stopped":  # a stop is too short for the failure detector
            simulation.at(simulation.now + simulation.world.detect_s, self.tell)

    def _end(self, outage: Outage) -> None:
        simulation = self._simulation
        if outage.kind == "dead":
            for node in outage.nodes:
                simulation.revive(node)
        else:
            simulation.network.join(outage.nodes)
        if outage.kind != "stopped":
            self.tell()

    def tell(self) -> None:
        """Send every live node its current member list."""
        simulation = self._simulation
        for node, machine in simulation.machines.items():
            if machine.alive:
                others = (other for other in simulation.machines if other != node)
                members = tuple(other for other in others if simulation.network.connects(node, other))
                simulation.feed(node, MembersChanged(members))
