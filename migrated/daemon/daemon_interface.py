"""The interface through which the migration service uses its daemon."""

from typing import Protocol

from migrated.catch.description import JobOwner
from migrated.core.compatibility import Profile
from migrated.core.lease import LeaseTerms
from migrated.core.same_people import SamePeople
from migrated.home.state import HomeSpec
from migrated.probe.status import ProcessStatus
from migrated.wire.standing_requests import PlacerSpec
from omprotocol.certificates import Identity
from omprotocol.paths import Paths


class LocalNode(Protocol):
    """The daemon, as the migration service sees it."""

    @property
    def number(self) -> int:
        """This node's number."""

    @property
    def address(self) -> str:
        """This node's address in the cluster."""

    @property
    def listen_address(self) -> str:
        """The address to bind for guests, which must stay reachable when `address` changes."""

    @property
    def peer_port(self) -> int:
        """The port on which every node's daemon listens."""

    @property
    def paths(self) -> Paths:
        """Where this node keeps its files."""

    @property
    def identity(self) -> Identity:
        """This node's certificate."""

    @property
    def profile(self) -> Profile:
        """The profile that this node announces."""

    @property
    def waived(self) -> tuple[str, ...]:
        """The processor features in which a host may differ from this node and still run its processes."""

    @property
    def same_people(self) -> SamePeople:
        """The setting `[accounts] same_people`."""

    @property
    def may_merge_pages(self) -> bool:
        """The setting `merge_pages`."""

    def obstacle_to(self, node: int) -> str:
        """Return why this node's processes cannot run on `node`, judged by its profile; empty if they can."""

    def profile_of(self, node: int) -> Profile | None:
        """Return the profile that this node or a member has announced."""

    def address_of(self, node: int) -> str:
        """Return the address of a live node.  Raises MosixError if it is unknown or down."""

    def id_of(self, node: int) -> str:
        """Return the node ID of a node; empty if it has none."""

    def number_now(self, number: int) -> int:
        """Return the present number of the machine that had `number`."""


def home_spec(node: LocalNode, terms: LeaseTerms, facts: ProcessStatus) -> HomeSpec:
    """Build the parameters for the home shim of a process of this node."""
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
        recovery=terms.recovery,
        pause_for_ids=terms.pause_for_ids,
        compress_memory=terms.compress_memory,
    )


def placer_spec(node: LocalNode, terms: LeaseTerms, owner: JobOwner) -> PlacerSpec:
    """Build the parameters for the placer of `owner`."""
    return PlacerSpec(
        owner=owner,
        node=node.number,
        run_dir=str(node.paths.run_dir),
        state_dir=str(node.paths.state_dir),
        identity=node.identity,
        lease_s=terms.lease_s,
        grace_s=terms.grace_s,
        carry_cpu_time=terms.carry_cpu_time,
        profile=node.profile,
        waived=node.waived,
        recovery=terms.recovery,
        pause_for_ids=terms.pause_for_ids,
        compress_memory=terms.compress_memory,
    )
