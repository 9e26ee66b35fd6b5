"""What the migration service needs to know of the daemon that it is part of."""

from __future__ import annotations

from typing import Protocol

from migrated.core.compatibility import Profile
from migrated.core.lease import Terms
from migrated.home.state import HomeSpec
from migrated.probe.status import ProcessFacts
from omprotocol.certificates import Identity
from omprotocol.paths import Paths


class Node(Protocol):
    """What the service needs of its daemon."""

    @property
    def number(self) -> int:
        """Own node number."""

    @property
    def address(self) -> str:
        """Own address in the cluster."""

    @property
    def peer_port(self) -> int:
        """The port of every node's daemon."""

    @property
    def paths(self) -> Paths:
        """Where this node keeps its files."""

    @property
    def identity(self) -> Identity:
        """This node's certificate."""

    @property
    def profile(self) -> Profile:
        """What this node announces of itself."""

    @property
    def waived(self) -> tuple[str, ...]:
        """Processor features in which the hosts of this node's processes may differ from it."""

    def obstacle_to(self, node: int) -> str:
        """Why no process of this node may run on that one, by what it has announced; empty when they may."""

    def address_of(self, node: int) -> str:
        """The address of a live node.  Raises MosixError when it is unknown or down."""


def home_spec(node: Node, terms: Terms, facts: ProcessFacts) -> HomeSpec:
    """What the home shim of a process of this node is told."""
    return HomeSpec(
        pid=facts.pid,
        start_ticks=facts.start_ticks,
        node=node.number,
        run_dir=str(node.paths.run_dir),
        state_dir=str(node.paths.state_dir),
        identity=node.identity,
        lease_s=terms.lease_s,
        grace_s=terms.grace_s,
        carry_cpu_time=terms.carry_cpu_time,
        profile=node.profile,
        waived=node.waived,
    )
