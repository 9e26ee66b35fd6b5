"""Finds a guest whose workers need more processors than its host has.

The descendants of a guest move only together with it.  Once the tree has been restored
in place, they are ordinary processes, and the balancer at home spreads them one by one.

Home refuses under `stay` or `lstay`, and for a process that is locked or that its user moved with its children.  After
a refusal or a failure the host waits 30 s, and twice as long each further time.
"""

from collections.abc import Iterable
from typing import Final

from balancer.candidates import peer_reason
from balancer.facts import ProcessFacts, View
from balancer.memory import fits

LEAST_AGE_S: Final = 3.0
"""A worker that has run this long is expected to outlast the way home and out again."""
_BUSY: Final = 0.5


def reason_to_return(
    view: View, home: int, descendants: Iterable[ProcessFacts], subtrees: Iterable[list[int]] = ()
) -> str:
    """Why a guest with these descendants should go home for them to spread; empty if it should not.

    `subtrees`: the PIDs that would move together at home too.
    """
    own, tree = view.own, list(descendants)
    workers = [one for one in tree if one.demand >= _BUSY and one.here_s >= LEAST_AGE_S]
    if own.stay or len(workers) < 2 or sum(one.demand for one in workers) < own.cpus + _BUSY:
        return ""
    if any(all(one.pid in pids for one in workers) for pids in subtrees):
        return ""
    at_home = next((peer for peer in view.peers if peer.node == home), None)
    if at_home is None or not fits(sum(one.rss_bytes for one in tree), at_home.mem_free, at_home.mem_total):
        return ""
    usable = (peer for peer in view.peers if not peer_reason(peer, view.limits))
    free = next((peer for peer in usable if peer.load + min(1.0, peer.cpus) / 2 <= peer.cpus), None)
    if free is None:
        return ""
    return f"its {len(workers)} workers wait for processors on node {own.node}, and node {free.node} has a free one"
