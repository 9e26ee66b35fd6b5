"""Merges the static map with the live membership, for administration.

A node that is in the map but has never been heard from is then listed as down instead of missing.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from omdiscd.cluster.node import MemberView
from omprotocol.errors import MosixError, PeerUnreachable
from omprotocol.static_map import StaticMap


class HeardCluster(Protocol):
    """The live membership, as provided by `omdiscd.cluster.node.Node`."""

    @property
    def own_node(self) -> int:
        """Number of this node; 0 while it holds none."""

    @property
    def number(self) -> int:
        """The node number it holds or is claiming."""

    @property
    def address(self) -> str:
        """Its primary address."""

    def nodes(self) -> Sequence[tuple[int, str]]:
        """All nodes heard from, including this one, with their addresses."""

    def member(self, node: int) -> MemberView | None:
        """The member with this number, or None."""

    def is_up(self, node: int) -> bool:
        """Whether the node is considered alive."""

    async def call(self, node: int, verb: str, args: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
        """Call a verb on another node. Raises MosixError."""


class MappedCluster:
    """A ClusterView that lists the nodes of `table` besides those of `cluster`."""

    def __init__(self, cluster: HeardCluster, table: StaticMap | None) -> None:
        self._cluster = cluster
        self._listed = {} if table is None else {node: str(address) for node, address in table.nodes()}

    @property
    def own_node(self) -> int:
        return self._cluster.own_node

    def nodes(self) -> Sequence[tuple[int, str]]:
        heard = self._cluster.nodes()
        return sorted((self._listed | dict(heard)).items()) if self._listed else heard

    def address_of(self, node: int) -> str | None:
        if node == self._cluster.own_node:
            return self._cluster.address if node else None
        member = self._cluster.member(node)
        if member is not None and member.state != "joining":
            return member.address
        return self._listed.get(node)

    def is_up(self, node: int) -> bool:
        return self._cluster.is_up(node)

    async def call(self, node: int, verb: str, args: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
        try:
            return await self._cluster.call(node, verb, args, timeout_s)
        except MosixError as error:
            if error.code == "no-such-node" and node in self._listed:
                raise PeerUnreachable("node-down", f"Node #{node} is down.", error.exit_status) from None
            raise
