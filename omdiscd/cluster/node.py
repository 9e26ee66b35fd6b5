"""The services' view of their node: its number, members, identity, paths and configuration, and calls to peers.

`omdiscd.daemon` passes it to every service. It never changes membership.
"""

import ssl
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from migrated.core.compatibility import Profile, decode_profile
from omdiscd.configuration.config import Config
from omdiscd.core.claim import ClaimState
from omdiscd.core.discovery import Discovery
from omdiscd.core.gossip_payload import GossipPayload
from omdiscd.core.known_nodes import KnownNodes
from omdiscd.core.member import Member
from omprotocol.certificates import Identity, client_context
from omprotocol.errors import EXIT_FAILED, EXIT_NOT_FOUND, MosixError, PeerUnreachable, unknown_node
from omprotocol.paths import Paths
from omprotocol.peer import OnConnect, Progress, call
from omprotocol.timeouts import scaled

PEER_TIMEOUT_S = scaled(10.0)


@dataclass(frozen=True)
class MemberView:
    """A snapshot of another node.

    `state` is a `MemberState` value, `since_s` the time in that state, `heard_s` the time since it was last heard from.
    """

    node: int
    address: str
    addresses: tuple[str, ...]
    state: str
    is_up: bool
    name: str
    version: str
    boot_id: str
    incarnation: int
    peer_port: int
    since_s: float
    heard_s: float
    node_id: str = ""


class ThisNode:
    """This machine as a member of the cluster.

    `number` is the node number that it claims, derived from its address or taken from the static map. Another machine
    can claim the same one, so the number is this node's only while `state` is active; `own_node` is 0 otherwise.
    """

    def __init__(self, discovery: Discovery, identity: Identity, address: str, config: Config, paths: Paths) -> None:
        self.number = discovery.node
        self.address = address
        self.boot_id = discovery.boot_id.hex()
        self.node_id = discovery.speech.me.node_id.hex()
        self.known = KnownNodes()
        self.identity = identity
        self.config = config
        self.paths = paths
        self._discovery = discovery
        self._client_context: ssl.SSLContext = client_context(identity)

    @property
    def name(self) -> str:
        """The host name that this node announces."""
        return self._discovery.speech.me.name

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses that this node announces, the primary first."""
        return tuple(str(IPv4Address(address)) for address in self._discovery.speech.me.addresses)

    @property
    def state(self) -> ClaimState:
        """Whether this node holds its number."""
        return self._discovery.claim.state

    @property
    def own_node(self) -> int:
        """The number this node holds; 0 while it holds none."""
        return self.number if self.state is ClaimState.ACTIVE else 0

    def use_gossip(self, payload: GossipPayload) -> None:
        """Attach `payload` to pulses and gossip; see `omdiscd.core.gossip_payload`."""
        self._discovery.speech.payload = payload

    def members(self) -> list[MemberView]:
        """Return all other nodes that are remembered, by number, the dead included."""
        now = time.monotonic()
        return [view_of(member, now) for member in sorted(self._discovery.roster, key=lambda m: m.node)]

    def member(self, node: int) -> MemberView | None:
        """Return one other node, None when it is not known."""
        member = self._discovery.roster.get(node)
        return view_of(member, time.monotonic()) if member is not None else None

    def nodes(self) -> Sequence[tuple[int, str]]:
        """Return number and address of all nodes that hold a number, this one included, the dead too."""
        known = [(view.node, view.address) for view in self.members() if view.state != "joining"]
        return sorted([*known, (self.own_node, self.address)]) if self.own_node else known

    def number_now(self, number: int) -> int:
        """The present number of the machine that had `number`, unless another one has that by now."""
        is_held = number == self.number or self._discovery.roster.get(number) is not None
        return number if is_held else self.known.successor(number) or number

    def profile_of(self, node: int) -> Profile | None:
        """Return what a node, this one included, has announced about migration; None when it is not known."""
        if node == self.number:
            return decode_profile(self._discovery.speech.me.profile)
        member = self._discovery.roster.get(node)
        return decode_profile(member.profile) if member is not None else None

    def is_up(self, node: int) -> bool:
        """Whether the node counts as up."""
        if node == self.number:
            return bool(self.own_node)
        member = self._discovery.roster.get(node)
        return member is not None and member.is_present

    async def call_peer(
        self,
        node: int,
        verb: str,
        args: Mapping[str, Any] | None = None,
        timeout_s: float = PEER_TIMEOUT_S,
        on_progress: Progress | None = None,
        on_connect: OnConnect | None = None,
    ) -> dict[str, Any]:
        """Call a verb on another node.

        Raises MosixError `no-such-node`, PeerUnreachable, PeerRefused or the peer's error.
        """
        member = self._discovery.roster.get(node)
        if node == self.number:
            raise MosixError("self-call", f"Node {node} is this node.", EXIT_FAILED)
        if member is None:
            raise unknown_node(node)
        if not member.is_present:
            raise PeerUnreachable("node-down", f"Node #{node} is down.", EXIT_NOT_FOUND)
        address = str(IPv4Address(member.address))
        where = address, member.peer_port, self.identity, node
        return await call(*where, verb, args, timeout_s, self._client_context, on_progress, on_connect)

    async def call(self, node: int, verb: str, args: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
        """`call_peer` with the signature of `ClusterView.call`."""
        return await self.call_peer(node, verb, args, timeout_s)

    @property
    def machine_boot_id(self) -> str:
        """The kernel's boot id: another one means that every process of the machine is gone. Reads /proc."""
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()


def view_of(member: Member, now: float) -> MemberView:
    """Return what services see of a member."""
    return MemberView(
        node=member.node,
        address=str(IPv4Address(member.address)),
        addresses=tuple(str(IPv4Address(address)) for address in member.addresses),
        state=member.state.value,
        is_up=member.is_present,
        name=member.name,
        version=member.version,
        boot_id=member.boot_id.hex(),
        incarnation=member.incarnation,
        peer_port=member.peer_port,
        since_s=max(0.0, now - member.state_since),
        heard_s=max(0.0, now - member.heard_at),
        node_id=member.node_id.hex(),
    )
