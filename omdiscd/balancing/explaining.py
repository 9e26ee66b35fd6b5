"""The verb `explain`: why a process runs where it does.

For a migrated process the request is forwarded to its host, whose balancer decides about it.
"""

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from balancer.node import BalancerCore
from balancer.pauses import PAUSED
from balancer.reasons import NotMoved
from omdiscd.admin import process_facts
from omdiscd.admin.interfaces import Usage
from omdiscd.balancing.facts import ProcessFactsOfHere
from omdiscd.cluster.node import ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.retelling import retold
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration.service import Migration
from omprotocol.durations import rough_duration
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.portable import is_portable_process
from omprotocol.reason import as_text
from omprotocol.recovery_notices import NEEDS_CONSENT, consent_advice, slow_queue_notice
from omprotocol.timeouts import scaled

PEER_VERB = "explain-guest"
ANSWER_S = scaled(5.0)
_WHILE_RECALLED = "It goes on by itself when that obstacle is gone."
_NODES_NAMED = 3
RefusalsOfUser = Callable[[int], Awaitable[dict[int, list[str]]]]
"""By node, why it takes no job of a uid."""


class Explained(msgspec.Struct, frozen=True):
    """The answer to `explain`: the PID on the answering node, sentences, and the trace terms.

    `reason`: why the process stays where it is, as in the first line; empty when it is to move.  `figures`: lines with
    the loads and the steps of the decision, which `mosctl explain --verbose` prints.
    """

    pid: int
    text: list[str]
    terms: Any = None
    reason: str = ""
    figures: list[str] = []


class Explaining:
    """Serves `explain` on one node."""

    def __init__(
        self,
        core: BalancerCore,
        node: ThisNode,
        migration: Migration,
        facts: ProcessFactsOfHere,
        why_off: Callable[[], str],
    ) -> None:
        """`why_off` returns why automatic migration is off, for any reason other than the `stay` switch."""
        self._core = core
        self._node = node
        self._migration = migration
        self._facts = facts
        self._why_off = why_off
        self.explain_start: Callable[[int], list[str]] = lambda _pid: []
        """Returns the lines on where a process's program was started."""
        self.refusals_of_user: RefusalsOfUser | None = None

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("explain", self._explain, "anyone")
        peer_verbs.add(PEER_VERB, self._explain_guest)

    async def _explain(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        pid, node = _parse_args(args)
        away = next((process for process in self._migration.away() if pid in process.tree), None)
        if away is None:
            identity = process_facts.read_stat(pid).identity
            (reasons,) = (await self._migration.reasons_of([self._surveyed_for(pid)])).values()
            here = self._explain_local(pid, node, reasons, await self._refusals(pid, node))
            here.text[1:1] = self._migration.recalls.history(pid, identity.start_ticks, time.monotonic())
            here.text[1:1] = self._migration.instructions.history((pid, identity.start_ticks))
            here.text.extend(self.explain_start(pid))
            return _plain(here)
        host = away.node
        if (usage := await self._migration.usage(away.pid)) is not None and usage.is_waiting:
            return _plain(_waiting(pid, host, usage))
        outlook = [] if usage is None else _outlook(host, usage)
        if usage is not None and usage.failed_recall:
            text = [f"Process {pid} waits on node {host}. {usage.failed_recall}", _WHILE_RECALLED, *outlook]
            return _plain(Explained(pid, text, [], "it is waiting to come home"))
        if away.pid != pid:
            reason = f"it moves together with its ancestor, process {away.pid}"
            return _plain(Explained(pid, [f"Process {pid} runs on node {host}: {reason}.", *outlook], [], reason))
        answer = await self._node.call_peer(host, PEER_VERB, {"pid": pid, "node": node}, ANSWER_S)
        try:
            remote = msgspec.convert(answer, Explained)
        except msgspec.ValidationError as error:
            raise MosixError("bad-answer", f"Node {host} sent an explanation that cannot be read: {error}.") from None
        told = partial(retold, host=host, host_pid=remote.pid, home_pid=pid)
        where, reason, text = f"Process {pid} runs on node {host}", told(remote.reason), list(map(told, remote.text))
        first = f"{where}, and stays there: {reason}." if reason else " ".join([f"{where}.", *text[:1]])
        why = self.explain_start(pid) if away.is_placed else self._why_it_left(pid)
        figures = [f"On node {host} it has the PID {remote.pid}.", *map(told, remote.figures)]
        return _plain(Explained(pid, [first, *why, *outlook, *text[1:]], remote.terms, reason, figures))

    async def _refusals(self, pid: int, node: int | None) -> dict[int, str]:
        """For each other node that is up, or only for `node`: why it refuses the process or its user, or ""."""
        if self.refusals_of_user is None or self._facts.is_guest(self._core.processes.root_of(pid)):
            return {}
        refusals = await self.refusals_of_user(max(process_facts.all_owners(pid)))
        asked = (one.node for one in self._node.members() if one.is_up and node in (None, one.node))
        obstacle = self._migration.obstacle_to_any if is_portable_process(pid) else self._migration.obstacle_to
        return {number: (obstacle(number) or "; ".join(refusals.get(number, ()))).rstrip(".") for number in asked}

    def _why_it_left(self, pid: int) -> list[str]:
        last = self._core.ring.last_about(pid)
        if last is None or last.outcome is None or last.outcome.state != "moved":
            return []
        ago_s = time.monotonic() - last.decision.at
        return [f"The balancer sent it away {ago_s:.0f} s ago ({last.outcome.text}): {last.decision.choice.why}."]

    async def _explain_guest(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        pid, node = _parse_args(args)
        for guest in self._migration.guests():
            if (guest.home, guest.home_pid) == (peer.node, pid):
                if not self._facts.is_guest(guest.pid):  # the last sample may have taken it for a local process
                    return _plain(Explained(guest.pid, [], [], "it has only just arrived"))
                return _plain(self._explain_local(guest.pid, node, (), {}))
        raise MosixError("no-such-process", f"Process {pid} of node {peer.node} is not here.", EXIT_NOT_FOUND)

    def _surveyed_for(self, pid: int) -> int:
        """The process whose obstacles count: the root of its subtree, unless that is a guest."""
        root = self._core.processes.root_of(pid)
        return pid if self._facts.is_guest(root) else root

    def _explain_local(
        self, pid: int, node: int | None, reasons: Sequence[str], refusals: Mapping[int, str]
    ) -> Explained:
        now, root = time.monotonic(), self._core.processes.root_of(pid)
        explanation = self._core.explain(pid, node, now)
        terms, figures = msgspec.to_builtins(explanation.terms, enc_hook=as_text), list(explanation.lines)
        if pid in self._core.pauses:
            first = f"Process {pid} is paused: {PAUSED}. It goes on when it has left, or when memory is free."
            return Explained(pid, [first], terms, PAUSED, figures)
        obstacles, cure = list[str](), ""
        if pid not in self._core.departures:
            obstacles, cure = self._facts.obstacles(self._surveyed_for(pid), now, reasons)
        causes, notes = list(filter(None, (*obstacles, self._why_off()))), list[str]()
        # The dry run judges no node for an idle process, and knows neither refused users nor earlier failures.
        refused = [why for why in refusals.values() if why]
        (causes if len(refused) == len(refusals) else notes).extend(refused[:_NODES_NAMED])
        if failure := self._facts.failed_moves.earlier(root, now):
            (causes if not causes and NotMoved.DOES_NOT_PAY.is_among([explanation.reason]) else notes).append(failure)
        reason = "; ".join(causes)
        first = f"Process {pid} stays on node {self._node.number}: {reason}." if reason else explanation.summary
        text = [first, *filter(None, [cure]), *(f"{note[0].upper()}{note[1:].rstrip('.')}." for note in notes)]
        last = self._core.ring.last_about(root)
        if last is not None and last.outcome is not None and last.outcome.state == "refused":
            text.append(f"The balancer chose it {now - last.decision.at:.0f} s ago, but it was {last.outcome.text}.")
        return Explained(pid, text, terms, reason or explanation.reason, figures)


def _outlook(host: int, usage: Usage) -> list[str]:
    return [usage.outlook.as_sentence(host), *([slow_queue_notice("It")] if usage.has_slow_queue else [])]


def _waiting(pid: int, host: int, usage: Usage) -> Explained:
    when = "when grace_s is over" if usage.kept_for_s is None else f"in {rough_duration(usage.kept_for_s)}"
    killed, recovered = f"it is killed there {when}", "it is recovered at home when recover_after_s is over"
    otherwise = killed if usage.outlook.repeat_s is None else recovered
    text = [
        f"Process {pid} is waiting for node {host}, which cannot be reached.",
        f"It goes on by itself when node {host} answers again. Otherwise {otherwise}.",
        *_outlook(host, usage),
        *([consent_advice(pid)] if usage.outlook.why_lost_code == NEEDS_CONSENT else []),
    ]
    return Explained(pid, text, [], f"it is waiting for node {host}")


def _plain(explained: Explained) -> dict[str, Any]:
    plain: dict[str, Any] = msgspec.to_builtins(explained, enc_hook=as_text)
    return plain


def _parse_args(args: dict[str, Any]) -> tuple[int, int | None]:
    pid, node = args.get("pid"), args.get("node")
    if not isinstance(pid, int) or (node is not None and not isinstance(node, int)):
        raise MosixError("bad-request", "A PID, and perhaps a node number, are expected.")
    return pid, node
