"""Explains why a process is moved or not.

The decision is replayed from its recorded inputs with tracing on, and the trace is turned into sentences. This module
makes no decisions itself.
"""

import msgspec

from balancer.candidates import pair_reason, peer_reason, process_reason
from balancer.decide import Decision, choose
from balancer.facts import Choice, Hold, MoveTo, PeerFacts, ProcessFacts, Stay, View
from balancer.memory import MB
from balancer.prospect import ENDS_SOON, ends_soon, too_far
from balancer.reasons import NotMoved, Unfit
from balancer.ring import MoveOutcome
from balancer.speed import STANDARD_SPEED
from balancer.trace import Term, Trace
from omprotocol.reason import Reason

_NODES_NAMED = 3


class Explanation(msgspec.Struct, frozen=True):
    """The answer to `explain PID [N]`: a summary line and the trace terms behind it.

    `reason` is the part of the summary that says why the process stays; empty when it does not.
    """

    summary: str
    lines: tuple[str, ...]
    terms: tuple[Term, ...]
    reason: str = ""


def explain(decision: Decision, pid: int, node: int | None = None, outcome: MoveOutcome | None = None) -> Explanation:
    """Replay a recorded decision and explain it for one process and, if given, one node.

    `outcome` is the result of the last decision to move the process.
    """
    trace = Trace()
    choice = choose(decision.view, decision.seed, trace)
    view = decision.view
    process = next((p for p in view.processes if pid in (p.pid, *p.descendants)), None)
    root = pid if process is None else process.pid
    terms = tuple(term for term in trace.terms if term.pid in (0, root) and (node is None or term.node in (0, node)))
    lines = [_own_line(decision)]
    if process is None:
        lines.append(f"Process {pid} did not run on a CPU of node {view.own.node} at this decision.")
    else:
        lines.append(_process_line(process, view))
        if process.descendants:
            lines.append(f"These figures include its descendants ({len(process.descendants)}), which move with it.")
    for peer in view.peers:
        if node is None or peer.node == node:
            lines.append(_peer_line(peer))
    if node is not None and node != view.own.node and all(peer.node != node for peer in view.peers):
        lines.append(f"Nothing was known of node {node}, or others had been heard of later: it was not looked at.")
    lines += [_term_line(term) for term in terms]
    if outcome is not None:
        lines.append(f"The last decision to move it: {outcome.text}.")
    reason = _why_it_stays(process, view, choice, node, outcome)
    if not reason and isinstance(choice, Hold):
        summary = f"Process {pid} was suspended for at most {choice.seconds:.0f} s: {choice.why}."
    elif not reason and isinstance(choice, MoveTo):
        targets = ", ".join(str(target) for target in choice.targets)
        summary = f"Process {pid} is to move to the first of {targets} with room: {choice.why}."
    else:
        summary = f"Process {pid} stays on node {view.own.node}: {reason}."
    return Explanation(summary, tuple(lines), terms, reason)


def _why_it_stays(
    process: ProcessFacts | None, view: View, choice: Choice, node: int | None, outcome: MoveOutcome | None
) -> str:
    """The most specific reason: the process's own, then the node's, then the other nodes', then the policy's."""
    if process is None:
        return NotMoved.IDLE()
    own = view.own
    if not isinstance(choice, Stay) and choice.pid == process.pid:
        if outcome is None or outcome.state != "refused":
            return ""
        return NotMoved.NODES_REFUSED(refusals=outcome.text.removeprefix("not moved: "))
    if reason := process_reason(process, own, view.move_cost.seconds(process.rss_bytes), view.limits):
        return reason
    if isinstance(choice, Stay) and (own.stay or view.policy == "none"):
        return choice.why
    if reason := _why_no_node(process, view, node):
        return reason
    if not isinstance(choice, Stay):
        action = "is to move first" if isinstance(choice, MoveTo) else "was suspended"
        return NotMoved.OTHER_CHOSEN(pid=choice.pid, action=action, why=choice.why)
    has_own_core = round(own.load) <= own.topology.fast_cpus(own.cpus)
    if view.policy == "ours" and has_own_core and not own.draining and not own.moving_out:
        return NotMoved.OWN_PROCESSOR()
    return ENDS_SOON if view.policy == "ours" and ends_soon(process) else choice.why


def _why_no_node(process: ProcessFacts, view: View, node: int | None) -> str:
    """Why no node, or not the one that is named, can take the process; empty if one can."""
    if node == view.own.node:
        return ""
    peers = [peer for peer in view.peers if node in (None, peer.node)]
    if not peers:
        return NotMoved.NO_LOADS() if node is None else NotMoved.NODE_SILENT(node=node)
    reasons = {
        peer.node: peer_reason(peer, view.limits)
        or pair_reason(process, peer, view.nodes, view.limits)
        or too_far(process, peer)
        for peer in peers
    }
    if not all(reasons.values()):
        return ""
    named = [f"node {number}: {reason}" for number, reason in sorted(reasons.items())]
    more = f"; and {len(named) - _NODES_NAMED} more" if len(named) > _NODES_NAMED else ""
    if node is None:
        why = NotMoved.NODES_UNFIT(why="; ".join(named[:_NODES_NAMED]) + more)
    else:
        why = NotMoved.NODE_UNFIT(node=node, why=str(reasons[node]))
    easiest = next(one for one in Unfit if one.is_among(reasons.values()))
    return Reason(why, why.code, why.details, advice=easiest.advice)


def _own_line(decision: Decision) -> str:
    own = decision.view.own
    return (
        f"Node {own.node} (here): {_load(own.load, own.cpus, own.speed)}, "
        f"{own.mem_used / MB:.0f} of {own.mem_total / MB:.0f} MB in use; policy {decision.view.policy}."
    )


def _process_line(process: ProcessFacts, view: View) -> str:
    home = "its home" if process.home == view.own.node else f"home is node {process.home}"
    came = f", came from node {process.previous_node}" if process.previous_node else ""
    reason = process_reason(process, view.own, view.move_cost.seconds(process.rss_bytes), view.limits)
    forecast = "" if process.remaining_s is None else f"; earlier runs suggest {process.remaining_s:.2f} s more"
    return (
        f"Process {process.pid} ({home}{came}, here for {process.here_s:.1f} s): used {process.cpu_s:.1f} CPU seconds, "
        f"wants {100 * process.demand:.0f} % of a CPU, {process.rss_bytes / MB:.1f} MB"
        f"{forecast}{'; stays: ' + reason if reason else ''}."
    )


def _peer_line(peer: PeerFacts) -> str:
    if not peer.cpus:
        return f"Node {peer.node}: distrusted: it {peer.distrust}; heard {peer.age_s:.1f} s ago."
    refusal = peer.refuses or peer.incompatible
    note = f"; distrusted: {peer.distrust}" if peer.distrust else f"; {refusal}" if refusal else ""
    if peer.link.is_slow:
        note += f"; its link is slow ({peer.link})"
    return (
        f"Node {peer.node}: {_load(peer.load, peer.cpus, peer.speed)}, "
        f"{peer.mem_free / MB:.0f} MB free, heard {peer.age_s:.1f} s ago{note}."
    )


def _load(processes: float, cpus: float, relative_speed: float) -> str:
    """In the units of the view: 100 % is one runnable process for each CPU, and the speed is that of `getspeed`."""
    return f"load {100 * processes / cpus:.0f} % on {cpus:g} CPUs of speed {STANDARD_SPEED * relative_speed:.0f}"


def _term_line(term: Term) -> str:
    about = f"process {term.pid}" if term.pid else ""
    where = f"node {term.node}" if term.node else ""
    subject = " to ".join(part for part in (about, where) if part) or "this node"
    value = "" if term.value is None else f" [{term.value:.4g}]"
    return f"{term.step}: {subject}: {term.text}{value}"
