"""Which processes the balancer may move and which nodes may take them; each check returns its reason to refuse.

The rules are openMosix's: the process has no `cantmove` reason and is not locked; under `lstay` only guests move, under
`stay` nothing does. Processes that the balancer must ignore are marked in their sample (`exempt`).
"""

import math

from balancer.facts import Limits, OwnFacts, PeerFacts, ProcessFacts
from balancer.hysteresis import may_return, residence_left_s
from balancer.memory import MB, fits, room_needed
from balancer.reasons import NotMoved, Unfit
from omprotocol.reason import reworded

LOCKED = NotMoved.LOCKED()
_NOT_ALLOWED, _LACKS_INSTRUCTION = Unfit.NODE_NOT_ALLOWED(), Unfit.NODE_LACKS_INSTRUCTION()
_LACKS_MEMORY, _JUST_LEFT = Unfit.NODE_LACKS_MEMORY(), Unfit.NODE_JUST_LEFT()


def process_reason(process: ProcessFacts, own: OwnFacts, cost_s: float, limits: Limits) -> str:
    """Why the balancer does not move this process now; empty when it may."""
    if process.exempt:
        return process.exempt
    if process.vetoes:
        return reworded(process.vetoes[0], "cannot move: " + ", ".join(process.vetoes))
    if process.locked:
        return LOCKED
    if process.held:
        return NotMoved.SUSPENDED()
    if own.lstay and process.home == own.node:
        return NotMoved.LSTAY()
    rest_s = residence_left_s(process, cost_s, limits)
    if rest_s > 0:
        return NotMoved.JUST_ARRIVED(here_s=f"{process.here_s:.1f}", rest_s=f"{rest_s:.1f}")
    return ""


def peer_reason(peer: PeerFacts, limits: Limits) -> str:
    """Why no process goes to this node; empty when it may."""
    if peer.distrust:
        return Unfit.NODE_DISTRUSTED(why=peer.distrust)
    if peer.refuses:
        is_closed = peer.refuses != peer.incompatible
        return Unfit.NODE_CLOSED(why=peer.refuses) if is_closed else Unfit.NODE_INCOMPATIBLE(incompatible=peer.refuses)
    if peer.age_s > limits.stale_s:
        return Unfit.NODE_NOT_HEARD(age_s=f"{peer.age_s:.0f}")
    return ""


def pair_reason(
    process: ProcessFacts,
    peer: PeerFacts,
    nodes: int,
    limits: Limits,
    *,
    emergency: bool = False,
    paging: bool = False,
) -> str:
    """Why this process may not go to this node; empty when it may.

    With `emergency` it may return to a node it has just left. With `paging` (memory is short here and the nodes have
    swap) it need not fit into the target's free memory.
    """
    if process.allowed is not None and peer.node not in process.allowed:
        return _NOT_ALLOWED
    if peer.node in process.avoided:
        return _LACKS_INSTRUCTION
    if peer.node in process.stalled_on and peer.node != process.home:
        return Unfit.NODE_STALLED()
    if peer.incompatible and peer.node != process.home and peer.node not in process.also_allowed:
        return Unfit.NODE_INCOMPATIBLE(incompatible=peer.incompatible)
    if not emergency and process.asked_cpus > math.ceil(peer.cpus):
        return Unfit.NODE_LACKS_ASKED_CPUS(cpus=process.asked_cpus)
    size = room_needed(process.rss_bytes, process.soon_bytes, emergency=emergency, asked_bytes=process.asked_bytes)
    if not fits(size, peer.mem_free, peer.mem_total) and not (paging and size <= peer.mem_total):
        is_asked = size == process.asked_bytes > 0
        return Unfit.NODE_LACKS_ASKED_MEMORY(size_mb=f"{size / MB:.0f}") if is_asked else _LACKS_MEMORY
    if not emergency and not may_return(process, peer.node, nodes, limits):
        return _JUST_LEFT
    return ""
