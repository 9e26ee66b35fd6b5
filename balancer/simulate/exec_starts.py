"""Placement at exec in a simulated cluster: each node has the real `Slots`, fed as its catcher feeds them.

Every program counts as known to be worth placing, and every link as open.
"""

from collections.abc import Iterable

from balancer.draw import Draw
from balancer.node import BalancerCore
from balancer.simulate.machine import Job, Machine
from balancer.starts.slots import NodeSize, Slots


class ExecStarts:
    """Chooses the node of each new job."""

    def __init__(self, nodes: Iterable[int], draw: Draw) -> None:
        self._slots = {node: Slots(draw.getrandbits(63)) for node in nodes}
        self._hosts: dict[int, int] = {}
        """By job number, for the jobs that are where they were placed."""

    def hear(self, core: BalancerCore, machine: Machine, now: float) -> None:
        """Pass on what a node's balancer knows after a tick."""
        peers = core.peers.facts(core.gossip, core.trust, now)
        hosts = [
            NodeSize(p.node, p.cpus, p.speed, p.load, topology=p.topology)
            for p in peers
            if not (p.refuses or p.distrust)
        ]
        home = NodeSize(machine.node, machine.cpus, machine.speed, topology=core.settings.topology)
        self._slots[machine.node].offer(home, hosts, now)

    def choose(self, job: Job, home: Machine, now: float) -> int:
        """The host for a job, or its home."""
        slots = self._slots[home.node]
        slots.home_load = len(home.jobs)
        return next(iter(slots.better_hosts(now)), home.node)

    def started(self, job: Job, host: int, now: float) -> None:
        """Count a job on its host."""
        self._hosts[job.number] = host
        self._slots[job.home].succeeded(host)
        self._slots[job.home].count(host, 1, now)

    def failed(self, job: Job, host: int, now: float) -> None:
        """Note that a host has not answered."""
        self._slots[job.home].failed(host, now)

    def left(self, job: Job, now: float) -> None:
        """A job has ended or is being moved."""
        if (host := self._hosts.pop(job.number, None)) is not None:
            self._slots[job.home].count(host, -1, now)
