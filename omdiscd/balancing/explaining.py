"""The verb `explain`: why a process is where it is, by the balancer of the node on which it runs.

Owns asking that node about a process that is away: only the balancer there decides about it.
"""

from __future__ import annotations

import time
from typing import Any

import msgspec

from balancer.node import BalancerCore
from omdiscd.admin import process_facts
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration import Migration
from omdiscd.node import Node
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.timeouts import scaled

PEER_VERB = "explain-guest"
ANSWER_S = scaled(5.0)


class Explained(msgspec.Struct, frozen=True):
    """An explanation as it is told: the PID on the node that gives it, lines for people, and the terms behind."""

    pid: int
    text: list[str]
    terms: Any = None


class Explaining:
    """Answers for one node."""

    def __init__(self, core: BalancerCore, node: Node, migration: Migration, is_automatic: bool) -> None:
        self._core = core
        self._node = node
        self._migration = migration
        self._is_automatic = is_automatic

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("explain", self._explain, "anyone")
        peer_verbs.add(PEER_VERB, self._explain_guest)

    async def _explain(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        pid, node = _asked(args)
        host = next((process.node for process in self._migration.away() if process.pid == pid), 0)
        if not host:
            process_facts.read_stat(pid)
            return _plain(self._of_here(pid, node))
        answer = await self._node.call_peer(host, PEER_VERB, {"pid": pid, "node": node}, ANSWER_S)
        try:
            told = msgspec.convert(answer, Explained)
        except msgspec.ValidationError as error:
            raise MosixError("bad-answer", f"Node {host} explains nothing that makes sense: {error}.") from None
        text = [f"It runs on node {host}, as process {told.pid} there.", *told.text]
        return {"pid": pid, "text": text, "terms": told.terms}

    async def _explain_guest(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        pid, node = _asked(args)
        for guest in self._migration.guests():
            if (guest.home, guest.home_pid) == (peer.node, pid):
                return _plain(self._of_here(guest.pid, node))
        raise MosixError("no-such-process", f"Process {pid} of node {peer.node} is not here.", EXIT_NOT_FOUND)

    def _of_here(self, pid: int, node: int | None) -> Explained:
        explanation = self._core.explain(pid, node, time.monotonic())
        lines = [explanation.summary, *explanation.lines]
        if not self._is_automatic:
            lines.append("Automatic migration is off ([balancing] automatic in openmosix.toml).")
        return Explained(pid, lines, msgspec.to_builtins(explanation.terms))


def _plain(explained: Explained) -> dict[str, Any]:
    plain: dict[str, Any] = msgspec.to_builtins(explained)
    return plain


def _asked(args: dict[str, Any]) -> tuple[int, int | None]:
    pid, node = args.get("pid"), args.get("node")
    if not isinstance(pid, int) or (node is not None and not isinstance(node, int)):
        raise MosixError("bad-request", "A PID, and perhaps a node number, are expected.")
    return pid, node
