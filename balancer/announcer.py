"""Publishes this node's load.

The node's load entry is refreshed every tick and gossiped every period. A node on which a CPU has just become idle
also tells a few others immediately.
"""

import math

from balancer import utilisability
from balancer.core_state import CoreState
from balancer.events import Command, SendVector
from balancer.load_fields import LoadFields, encode_fields
from balancer.topology import ALL_FAST
from balancer.vector import BLOCK, DRAINING, LSTAY, QUIET, STAY, URGENT, LoadEntry, stamp

ONE_PROCESS = 0.9  # the measured load of a process that is always runnable is a little below 1


class Announcer:
    """Builds and sends this node's load entry. A component of `BalancerCore`."""

    def __init__(self, core: CoreState, incarnation: int) -> None:
        self._core = core
        self.incarnation = incarnation
        self._sequence = 0
        self._announced_load = 0.0
        self._idle_now = False

    def publish(self, now: float) -> None:
        """Refresh this node's load entry. Call it before every message that carries the entry."""
        core = self._core
        settings = core.settings
        flags = (
            settings.block * BLOCK
            | settings.stay * STAY
            | settings.lstay * LSTAY
            | settings.quiet * QUIET
            | settings.draining * DRAINING
            | self._idle_now * URGENT
        )
        if core.gossip.refute:
            self.incarnation = max(self.incarnation, core.gossip.refute >> 32) + 1
            core.gossip.refute = 0
        self._sequence += 1
        upper = core.filters.upper + core.filters.arriving + core.leases.reserved_load()
        offer = core.offer()
        limits_cpus = offer.cpus < settings.cpus or None
        topology = None if settings.topology == ALL_FAST else settings.topology
        core.gossip.publish(
            LoadEntry(
                core.node,
                stamp(self.incarnation, self._sequence),
                offer.load,
                max(0.0, upper - (core.load() - offer.load)),
                settings.speed,
                offer.cpus,
                offer.mem_total,
                offer.mem_free,
                utilisability.percent(core.efficiency, offer.cpus),
                flags,
                encode_fields(LoadFields(settings.starts_programs, settings.processor_model, limits_cpus, topology)),
            ),
            now,
        )

    def announce(self, now: float) -> list[Command]:
        """Refresh this node's load entry and return the gossip messages that are due."""
        core = self._core
        settings = core.settings
        load = core.load()
        if load > core.peak_load:
            core.peak_load = load
        has_idle_cpu = load < max(1.0, settings.fast_cpus) - 0.5
        self._idle_now = core.gossip.plan.urgent and self._announced_load - load >= ONE_PROCESS and has_idle_cpu
        self.publish(now)
        commands: list[Command] = []
        if settings.quiet or not core.members:
            return commands
        if core.gossip.due(now):
            self._announced_load = load
            targets = core.gossip.targets(core.members, core.draw)
            entries = tuple(core.gossip.message(now))
            commands.append(SendVector(tuple(targets), entries, core.gossip.plan.push_pull))
            if self._sequence % 16 == 0:
                core.gossip.expire(now)
        if self._idle_now:
            self._announced_load = load
            count = math.isqrt(len(core.members) - 1) + 1
            targets = core.draw.sample(core.members, count)
            commands.append(SendVector(tuple(targets), tuple(core.gossip.own_entry(now)), is_urgent=True))
        return commands
