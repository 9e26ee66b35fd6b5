"""Names several nodes in a message."""

from collections.abc import Iterable

_NAMED_MAX = 8


def listed_nodes(nodes: Iterable[tuple[int, str]]) -> str:
    """Such as "node 2 (alpha), node 3 (beta)", from numbers and names.  Of a long list, the rest is only counted."""
    names = [f"node {number} ({name})" for number, name in sorted(nodes)]
    return ", ".join(names[:_NAMED_MAX]) + (f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else "")
