"""Lines on the control socket. The verbs check their arguments as the daemon's do, and change nothing."""

import asyncio
import json
from pathlib import Path
from typing import Any

from omdiscd.admin.verbs import whole
from omdiscd.control.registry import Caller, Registry
from omdiscd.control.server import LINE_LIMIT_BYTES, ControlServer
from omdiscd.core import admin
from omdiscd.core.admin_process import ProcessRules, set_rule
from omprotocol import node_names

SEEDS = [
    json.dumps({"v": 1, "verb": verb, "args": args}).encode() + b"\n"
    for verb, args in (
        ("set", {"name": "speed", "value": 15000}),
        ("set", {"name": "mfscosts", "value": [1, 2, 3, 4, 5, 6]}),
        ("write", {"name": "stay", "text": "1\n"}),
        ("rule", {"pid": 7, "name": "own", "value": [900, 10]}),
        ("rule", {"pid": 7, "name": "mignodes", "value": [2, 3]}),
        ("node", {"text": "0x0003"}),
    )
]


async def _set(_caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
    return admin.to_plain(admin.change(admin.AdminSettings(), str(args.get("name")), args.get("value")).settings)


async def _write(caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
    return await _set(caller, args | {"value": admin.parse_text(str(args.get("name")), str(args.get("text")))})


async def _rule(_caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
    set_rule(ProcessRules(), str(args.get("name")), args.get("value"))
    return {"pid": whole(args, "pid")}


async def _node(_caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
    text = str(args.get("text"))
    return {"node": node_names.parse_number(text), "is_host": node_names.is_host(text)}


_REGISTRY = Registry()
for _verb, _handler in (("set", _set), ("write", _write), ("rule", _rule), ("node", _node)):
    _REGISTRY.add(_verb, _handler, "anyone")


class _Answers(list[dict[str, Any]]):
    """In the place of a StreamWriter."""

    def write(self, line: bytes) -> None:
        assert line.index(b"\n") == len(line) - 1
        self.append(json.loads(line))

    def is_closing(self) -> bool:
        return False

    async def drain(self) -> None:
        """There is always room."""


async def _answers_to(data: bytes) -> _Answers:
    server, caller, answers = ControlServer(Path(), _REGISTRY), Caller(1000, 1000, 7), _Answers()
    reader = asyncio.StreamReader(LINE_LIMIT_BYTES)
    reader.feed_data(data)
    reader.feed_eof()
    while (line := await server._next_line(caller, reader, answers)) and await server._answer(caller, answers, line):
        pass
    return answers


def run(data: bytes) -> bool:
    answers = asyncio.run(_answers_to(data))
    assert all(answer["ok"] or answer["error"]["code"] != "internal" for answer in answers)
    return any(answer["ok"] for answer in answers)
