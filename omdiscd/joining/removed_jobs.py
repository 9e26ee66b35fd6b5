"""Lists the processes that a removal of machines cuts off: those that run there, and their guests on other nodes.

Only the nodes that remain are asked, since a removed machine is not trusted.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from typing import Any, Final

import msgspec

from omdiscd.joining.verb_forms import CutOffProcess, CutOffProcesses
from omprotocol.errors import MosixError
from omprotocol.process_rows import ProcessRow
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
_ANSWER_S: Final = scaled(5.0)
"""For all nodes together.  A removal may be urgent, so it goes ahead without the answers that are missing."""
_ASKED_AT_ONCE: Final = 64
_IS_GUEST: Final = "its home is removed"
AskNode = Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]
"""Runs the verb `node.ask` with these arguments."""


class _Page(msgspec.Struct):
    rows: list[ProcessRow]
    total: int


async def cut_off_processes(ask: AskNode, remaining: Collection[int], removed: Collection[int]) -> CutOffProcesses:
    """Ask the nodes `remaining` for their processes that involve the nodes `removed`."""
    found: list[CutOffProcess] = []
    unlisted, slots = set(remaining), asyncio.Semaphore(_ASKED_AT_ONCE)
    filters: list[dict[str, Any]] = [{"guests": "only"}, *({"node": node, "guests": "none"} for node in removed)]

    async def list_node(node: int) -> None:
        is_complete = True
        try:
            async with slots, asyncio.timeout_at(deadline):
                for wanted in filters:
                    page = msgspec.convert(await ask({"node": node, "verb": "process.table", "args": wanted}), _Page)
                    for row in page.rows:
                        if (row.guest or row.node) in removed:
                            found.append(_described(node, row))
                    is_complete &= len(page.rows) >= page.total
        except (MosixError, TimeoutError, msgspec.ValidationError) as error:
            log.warning("cluster.jobs_not_listed", extra={"node": node, "why": str(error) or "no answer"})
            return
        if is_complete:
            unlisted.remove(node)

    deadline = asyncio.get_running_loop().time() + _ANSWER_S
    await asyncio.gather(*map(list_node, remaining))
    return {"processes": sorted(found, key=lambda one: (one["home"], one["pid"])), "unlisted": sorted(unlisted)}


def _described(node: int, row: ProcessRow) -> CutOffProcess:
    why = _IS_GUEST if row.guest else row.why_lost if row.repeat_s is None else ""
    return {
        "pid": row.home_pid if row.guest else row.pid,
        "home": row.guest or node,
        "node": node if row.guest else row.node,
        "uid": row.home_uid if row.guest else row.uid,
        "user": row.user,
        "command": row.command,
        "is_killed": bool(why),
        "why": why,
    }
