"""Memory ushering (MOSIX's term): a node short of memory sends processes to nodes with free memory, whatever the load.

Memory growth is extrapolated, so that a process leaves before the OOM killer acts. The smallest process that ends the
shortage moves, or the largest if none does; it goes to the node with the most free memory, over a fast link if
possible. If no node has room, the process with the largest product of CPU time and memory is suspended for a while to
avoid thrashing.
"""

from balancer.candidates import pair_reason, peer_reason, process_reason
from balancer.facts import Choice, Hold, MoveTo, ProcessFacts, View
from balancer.memory import MB, shortage_bytes
from balancer.trace import Trace

MIN_RSS_BYTES = 1 << 20  # moving a smaller process does not help


def usher(view: View, trace: Trace | None = None) -> Choice | None:
    """Choose a move or a suspension that relieves a memory shortage. None if there is no need or no way."""
    own = view.own
    growth = sum(process.soon_bytes for process in view.processes if not process.held)
    short = shortage_bytes(own.mem_used + growth, own.mem_total)
    if short <= 0:
        return move_held(view)
    if trace is not None:
        trace.note("memory", "memory is short here, or soon will be, by this many bytes", value=short)
    if (waiting := move_held(view)) is not None:
        return waiting
    limits = view.limits
    short_now = shortage_bytes(own.mem_used, own.mem_total)
    movable: list[ProcessFacts] = []
    for process in view.processes:
        reason = process_reason(process, own, view.move_cost.seconds(process.rss_bytes), limits)
        # While the shortage is only predicted, move only a process big enough to prevent it.
        if not reason and process.rss_bytes >= MIN_RSS_BYTES and (short_now or _size(process) >= short):
            movable.append(process)
        elif trace is not None:
            trace.note("memory", reason or "too small to matter", pid=process.pid)
    # Those that end the shortage, smallest first; then the others, largest first.
    movable.sort(key=lambda p: _order(p, short))
    peers = [peer for peer in view.peers if not peer_reason(peer, limits)]
    peers.sort(key=lambda peer: (peer.link.is_slow, -peer.mem_free, peer.node))
    for process in movable:
        fitting = [peer.node for peer in peers if not pair_reason(process, peer, view.nodes, limits, emergency=True)]
        if fitting:
            size = f"{process.rss_bytes / MB:.0f} MB"
            why = f"memory is short by {short / MB:.0f} MB and this process of {size} fits elsewhere"
            return MoveTo(process.pid, tuple(fitting[: limits.tries]), why, "memory")
        if trace is not None:
            trace.note("memory", "no node has room for it", pid=process.pid, value=process.rss_bytes)
    return _hold(view, short_now) if short_now else None


def _size(process: ProcessFacts) -> float:
    return process.rss_bytes + process.soon_bytes


def _order(process: ProcessFacts, short: float) -> tuple[bool, float, int]:
    size = _size(process)
    return size < short, size if size >= short else -size, process.pid


def move_held(view: View) -> MoveTo | None:
    """Move the largest suspended process that fits to a node with enough memory; it is not running anyway."""
    limits = view.limits
    for process in sorted((one for one in view.processes if one.held), key=lambda one: -one.rss_bytes):
        if process.exempt or process.vetoes or process.locked or view.own.lstay:
            continue
        fitting = [
            (peer.link.is_slow, -peer.mem_free, peer.node)
            for peer in view.peers
            if not peer_reason(peer, limits) and not pair_reason(process, peer, view.nodes, limits, emergency=True)
        ]
        if fitting:
            targets = tuple(node for *_, node in sorted(fitting)[: limits.tries])
            return MoveTo(process.pid, targets, "it waits here for memory and fits elsewhere", "memory")
    return None


def _hold(view: View, short: float) -> Hold | None:
    if not view.limits.hold_when_short:
        return None
    running = [p for p in view.processes if not p.held and not p.exempt]
    able = [p for p in running if p.may_hold and not p.vetoes and p.rss_bytes >= MIN_RSS_BYTES]
    if len(running) < 2 or not able:
        return None
    chosen = max(able, key=lambda p: (p.rss_bytes * max(p.cpu_s, 1.0), p.pid))
    return Hold(
        chosen.pid,
        view.limits.hold_s,
        f"memory is short by {short / MB:.0f} MB and no node has room: it waits",
    )
