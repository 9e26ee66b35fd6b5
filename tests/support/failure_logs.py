"""Adds what the daemons have logged during a failed test to its report, since a rare failure may not repeat."""

import contextlib
from collections.abc import Iterator

from omlab.cluster import Cluster
from omlab.node import DAEMON_LOG, Node

_LINES = 25
_starts: dict[Node, int] = {}
"""For each node, the size of its log when the current test began."""


@contextlib.contextmanager
def shown_on_failure(cluster: Cluster) -> Iterator[None]:
    """Include the cluster in `recent_logs` meanwhile.  An error that ends it gets the logs as a note."""
    nodes = list(cluster.nodes.values())
    _starts.update(dict.fromkeys(nodes, 0))
    try:
        yield
    except Exception as error:
        error.add_note(recent_logs())
        raise
    finally:
        for node in nodes:
            del _starts[node]


def begin_test() -> None:
    for node in _starts:
        with contextlib.suppress(OSError):  # it has no log yet, or has been crashed
            _starts[node] = node.path_of(DAEMON_LOG).stat().st_size


def recent_logs() -> str:
    """The last lines that each node has logged since `begin_test`."""
    parts = []
    for node, start in _starts.items():
        if lines := node.log().encode()[start:].decode(errors="replace").splitlines()[-_LINES:]:
            parts += [f"--- node {node.number}", *lines]
    return "\n".join(parts)
