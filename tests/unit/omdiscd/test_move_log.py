"""The log of migrations, and when other nodes are asked for their new entries."""

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, cast

import pytest

from balancer.vector import BLOCK, LoadEntry
from omdiscd.balancing.heard import added_flags, heard_of
from omdiscd.cluster.node import ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.admin import AdminSettings
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration.log import Cursor, MoveLog
from omprotocol.errors import MosixError

ANYBODY = Caller(1000, 1000, 1)


class TwoNodes:
    """Node 1 with a log, and node 2, which it asks."""

    def __init__(self) -> None:
        self.own_node, self.boot_id = 1, "one"
        self.asked: list[Any] = []
        self.spread: int | None = 0
        self.here, self.verbs, self._peers = self._log("one"), Registry(), PeerRegistry()
        self.there = self._log("two")
        self.here.register(self.verbs, PeerRegistry())
        self.there.register(Registry(), self._peers)

    def _log(self, life: str) -> MoveLog:
        node = cast(ThisNode, self if life == "one" else SimpleNamespace(own_node=2, boot_id=life, members=list))
        return MoveLog(node, lambda _node: self.spread)

    def members(self) -> list[Any]:
        return [SimpleNamespace(node=2, is_up=True, boot_id="two")]

    async def call_peer(self, node: int, verb: str, args: Mapping[str, Any], _timeout_s: float) -> dict[str, Any]:
        self.asked.append(dict(args))
        return await self._peers.handle(PeerCaller(1, "10.77.0.1"), verb, dict(args))

    async def news(self, seen: Any) -> dict[str, Any]:
        nodes: dict[str, Any] = (await self.verbs.handle(ANYBODY, "moves", {"seen": seen}))["nodes"]
        return nodes


async def test_a_node_is_asked_when_it_counts_more_migrations() -> None:
    nodes = TwoNodes()
    nodes.here.note(2**22 + 1, {"origin": 1, "target": 2, "frozen_ms": 5.0})
    first = await nodes.news({})
    assert [move["to_node"] for move in first["1"]["moves"]] == [2]
    seen = {node: {"life": news["life"], "serial": news["serial"]} for node, news in first.items()}
    assert (await nodes.news(seen))["1"]["moves"] == []
    assert len(nodes.asked) == 1, "nothing was spread that is not known"
    nodes.there.note(2**22 + 1, {"origin": 2, "target": 1})
    nodes.spread = 1
    assert [move["serial"] for move in (await nodes.news(seen))["2"]["moves"]] == [1]
    seen["2"] = {"life": "an earlier daemon", "serial": 7}
    assert len((await nodes.news(seen))["2"]["moves"]) == 1


async def test_an_invalid_cursor_is_refused() -> None:
    with pytest.raises(MosixError, match="position in the log"):
        await TwoNodes().news({"2": 7})


def test_a_log_is_sent_in_parts() -> None:
    log = TwoNodes().here
    for _ in range(1200):
        log.note(2**22 + 1, {})
    first = log.since(Cursor())
    assert (len(first["moves"]), first["moves"][0]["serial"]) == (500, 201)
    assert log.since(Cursor("one", first["serial"]))["moves"][0]["serial"] == 701


def test_gossiped_facts_match_the_answer_to_a_query() -> None:
    settings = AdminSettings(nomfs=True, stopped=True)
    entry = LoadEntry(2, 1, 2.0, 2.0, 15000, 2.0, 1000.0, 400.0, 200, BLOCK | added_flags(settings, 259))
    heard = heard_of(entry, 5.0)
    assert (heard.moves, heard.facts.load, heard.facts.cpus, heard.facts.mem) == (3, 100, 2, 400)
    assert heard.facts.status == 1 | 2 | 16 | 64 | 128
