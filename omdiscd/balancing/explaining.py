"""The verb `explain`: why a process runs where it does.

For a migrated process the request is forwarded to its host, whose balancer decides about it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from balancer.node import BalancerCore
from balancer.pauses import PAUSED
from omdiscd.admin import process_facts
from omdiscd.admin.interfaces import Usage
from omdiscd.balancing.facts import ProcessFactsOfHere
from omdiscd.cluster.node import ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration.service import Migration
from omprotocol.durations import rough_duration
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.reason import as_text
from omprotocol.recovery_notices import NEEDS_CONSENT, consent_advice, slow_queue_notice
from omprotocol.timeouts import scaled

PEER_VERB = "explain-guest"
ANSWER_S = scaled(5.0)
_WHILE_RECALLED = "It goes on by itself when that obstacle is gone."


class Explained(msgspec.Struct, frozen=True):
    """The answer to `explain`: the PID on the answering node, readable lines, and the trace terms.

    `reason`: why the process stays where it is, as in the first line; empty when it is to move.
    """

    pid: int
    text: list[str]
    terms: Any = None
    reason: str = ""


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
            here = self._explain_local(pid, node, reasons)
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
            return _plain(Explained(pid, [f"It runs on node {host}: {reason}.", *outlook], [], reason))
        answer = await self._node.call_peer(host, PEER_VERB, {"pid": pid, "node": node}, ANSWER_S)
        try:
            remote = msgspec.convert(answer, Explained)
        except msgspec.ValidationError as error:
            raise MosixError("bad-answer", f"Node {host} sent an explanation that cannot be read: {error}.") from None
        where = f"It runs on node {host}, as process {remote.pid} there"
        first = f"{where}, and stays: {remote.reason}." if remote.reason else " ".join([f"{where}.", *remote.text[:1]])
        why = self.explain_start(pid) if away.is_placed else self._why_it_left(pid)
        return _plain(Explained(pid, [first, *why, *outlook, *remote.text[1:]], remote.terms, remote.reason))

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
                return _plain(self._explain_local(guest.pid, node))
        raise MosixError("no-such-process", f"Process {pid} of node {peer.node} is not here.", EXIT_NOT_FOUND)

    def _surveyed_for(self, pid: int) -> int:
        """The process whose obstacles count: the root of its subtree, unless that is a guest."""
        root = self._core.processes.root_of(pid)
        return pid if self._facts.is_guest(root) else root

    def _explain_local(self, pid: int, node: int | None, reasons: Sequence[str] = ()) -> Explained:
        now = time.monotonic()
        explanation = self._core.explain(pid, node, now)
        if pid in self._core.pauses:
            first = f"Process {pid} is paused: {PAUSED}. It goes on when it has left, or when memory is free."
            return Explained(
                pid, [first, *explanation.lines], msgspec.to_builtins(explanation.terms, enc_hook=as_text), PAUSED
            )
        obstacles, cure = list[str](), ""
        if pid not in self._core.departures:
            obstacles, cure = self._facts.obstacles(self._surveyed_for(pid), now, reasons)
        reason = "; ".join(filter(None, (*obstacles, self._why_off())))
        first = f"Process {pid} stays on node {self._node.number}: {reason}." if reason else explanation.summary
        lines = [first, *filter(None, [cure]), *explanation.lines]
        return Explained(
            pid, lines, msgspec.to_builtins(explanation.terms, enc_hook=as_text), reason or explanation.reason
        )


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
