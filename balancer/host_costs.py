"""What a move costs, for each host and for hosts that have had none yet."""

from typing import Final

from balancer.links import LAN, LinkBook, LinkSpeed
from balancer.migration_cost import MoveCost, faded, learn, prior_of

_ANOTHER_LINK: Final = 3.0
"""What was learned of a host is dropped when its link becomes so many times slower or faster."""


class HostCosts:
    """`common` is learned from the moves over all links that are not slow."""

    def __init__(self, links: LinkBook, common: MoveCost | None = None) -> None:
        self._links = links
        self.common = common or MoveCost()
        self._learned: dict[int, tuple[MoveCost, LinkSpeed]] = {}

    def own(self, node: int) -> MoveCost | None:
        """The cost of a move to a node; None if `common` stands for it."""
        link = self._links.of(node)
        return self._learned_of(node) or (prior_of(link) if link.is_slow else None)

    def of(self, node: int) -> MoveCost:
        """The cost of a move to a node."""
        return self.own(node) or self.common

    def learn(self, node: int, size_bytes: float, cost_s: float, transfer_s: float, share: float) -> None:
        """Take a move to a node.  See `balancer.migration_cost.learn`."""
        link, move = self._links.of(node), (size_bytes, cost_s, transfer_s, share)
        self._learned[node] = learn(self._learned_of(node) or prior_of(link), *move, link), link
        if not link.is_slow:
            self.common = learn(self.common, *move)

    def fade(self, elapsed_s: float) -> None:
        """Let time pass."""
        if self._learned:
            self._learned = {node: (faded(cost, elapsed_s, link), link) for node, (cost, link) in self._learned.items()}
        if self.common.moves:
            self.common = faded(self.common, elapsed_s, LAN)

    def forget(self, node: int) -> None:
        """The node has left."""
        self._learned.pop(node, None)

    def _learned_of(self, node: int) -> MoveCost | None:
        if (known := self._learned.get(node)) is None:
            return None
        change = self._links.of(node).slowness / known[1].slowness
        return known[0] if 1 / _ANOTHER_LINK < change < _ANOTHER_LINK else None
