"""Describes known nodes in the results of verbs."""

from collections.abc import Iterable

from omdiscd.cluster.node import ThisNode
from omdiscd.core.known_nodes import KnownNode
from omdiscd.joining.verb_forms import KnownMachine


def known_machines(machines: Iterable[KnownNode], own: ThisNode) -> list[KnownMachine]:
    """The machines by number, each with whether `own` sees it as up."""
    up = {member.node_id or member.node for member in own.members() if member.is_up}
    return [
        KnownMachine(
            node=one.node, address=one.address, name=one.name, node_id=one.node_id, since=one.since, is_up=one.key in up
        )
        for one in sorted(machines, key=lambda one: one.node)
    ]
