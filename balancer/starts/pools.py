"""Plans where the workers of a pool start, once the pool has said how many it is about to start.

The first worker on a host reads all its libraries from home, which costs home more than a start there and a move.  The
others find them in the host's cache.  So the hosts are filled one after the other, and none gets a single worker.
"""

from collections import Counter, deque
from collections.abc import Container
from typing import Final

from balancer.starts.admission import HOME
from balancer.starts.lifetimes import Executable
from balancer.starts.memory_needs import UNKNOWN_BYTES
from balancer.starts.slots import Slots, free_cpus

WORKERS_PER_HOST_MIN: Final = 2
PLANS_MAX: Final = 64
KEPT_S: Final = 10.0
"""A plan ends when no worker has started for so long.  An executor starts one only when it has a task for it."""


class _Plan:
    def __init__(self, program: Executable, nodes: list[int], now: float) -> None:
        self.program, self.nodes, self.used_at = program, deque(nodes), now


class PoolPlans:
    """The workers that have yet to start, by the PID of their parent."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._plans: dict[int, _Plan] = {}

    def __bool__(self) -> bool:
        return bool(self._plans)

    def add(
        self, parent: int, program: Executable, workers: int, allowed: Container[int] | None, now: float
    ) -> dict[int, int]:
        """Plan a pool whose workers are `program`.  Returns their number on each host.  The others start at home."""
        self._plans.pop(parent, None)
        home, promised = self._slots.home, Counter(node for plan in self._plans.values() for node in plan.nodes)
        at_home = free_cpus(home.cpus, self._slots.home_load + promised[HOME])
        left, counts = workers - at_home, {}
        hosts = [
            (host, room - promised[host.node]) for host, room in self._slots.room_on_hosts(now, allowed, UNKNOWN_BYTES)
        ]
        for host, room in sorted(hosts, key=lambda one: (-one[0].speed * min(one[1], left), one[0].node)):
            is_faster = host.speed * (self._slots.home_load + at_home + left) > home.speed * home.cpus
            if is_faster and min(room, left) >= WORKERS_PER_HOST_MIN:
                counts[host.node] = min(room, left)
                left -= counts[host.node]
        if not counts or len(self._plans) >= PLANS_MAX:
            return {}
        self._plans[parent] = _Plan(program, [HOME] * at_home + list(Counter(counts).elements()), now)
        return counts

    def program_of(self, parent: int) -> Executable | None:
        """That of the workers which this process is expected to start."""
        return plan.program if (plan := self._plans.get(parent)) is not None else None

    def take(self, parent: int, now: float) -> int:
        """The node for the next worker."""
        if (plan := self._plans.get(parent)) is None:
            return HOME
        node, plan.used_at = plan.nodes.popleft(), now
        if not plan.nodes:
            del self._plans[parent]
        return node

    def expire(self, now: float) -> set[str]:
        """End the plans that are no longer used.  Returns the paths of the programs of the others."""
        self._plans = {parent: plan for parent, plan in self._plans.items() if now < plan.used_at + KEPT_S}
        return {plan.program.path for plan in self._plans.values()}
