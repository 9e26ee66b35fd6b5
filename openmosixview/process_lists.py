"""Merges the process lists of one or more nodes.

Local processes are read from /proc, so they are visible even without a daemon. Those of other nodes come from their
daemons, which are told the requesting user. Rows from other nodes are validated field by field.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.process_page import Wanted, page_of
from omprotocol.process_rows import ProcessLook, ProcessRow, local_pids
from omprotocol.timeouts import scaled
from openmosixview.control_client import ControlClient
from openmosixview.live import Live
from openmosixview.user import ViewUser

REASONS_S = scaled(30.0)
"""Generous, because finding out why processes cannot move reads much of /proc on a busy node."""
MAX_TOLD = 600
"""Maximum number of rows requested from another node."""


@dataclass
class Listing:
    """Sorted process rows, with the number of processes that match (`total`), exist (`all`) and are `away`.

    `failures` maps each node that could not be listed to the error message.
    """

    rows: list[ProcessRow] = field(default_factory=list)
    total: int = 0
    all: int = 0
    away: int = 0
    users: set[str] = field(default_factory=set)
    failures: dict[int, str] = field(default_factory=dict)


class ProcessLists:
    """Lists the cluster's processes on behalf of one user."""

    def __init__(self, client: ControlClient, live: Live, user: ViewUser) -> None:
        self._client = client
        self._live = live
        self._user = user
        self._process_reader = ProcessLook()
        self._reader_lock = asyncio.Lock()

    def is_here(self, node: int) -> bool:
        """Whether `node` is the local node. 0 always is."""
        return node in (0, self._live.cluster["own_node"])

    def nodes_up(self) -> list[int]:
        """Return the nodes that are up, including this one, or [0] if none is known."""
        return [row["node"] for row in self._live.cluster["nodes"] if row["up"]] or [0]

    async def ask(self, node: int, verb: str, args: dict[str, Any]) -> dict[str, Any]:
        """Send a process request to the daemon of `node`. Raises MosixError."""
        if self.is_here(node):
            return await self._client.request(verb, args)
        return await self._client.request("node.ask", {"node": node, "verb": verb, "args": args}, timeout_s=REASONS_S)

    async def of(self, nodes: Sequence[int], wanted: Wanted, with_reasons: bool = False) -> Listing:
        """Return one page of the processes of `nodes`. A node that does not answer is listed in `failures`."""
        found = Listing()

        async def one(node: int) -> None:
            here = self.is_here(node)
            number = self._live.cluster["own_node"] if here else node
            asked = replace(wanted, node=0) if wanted.node == number else wanted  # each node calls itself 0
            listed = await (
                self._list_local(asked, with_reasons) if here else self._list_remote(node, asked, with_reasons)
            )
            found.rows += listed.rows
            found.total += listed.total
            found.all += listed.all
            found.away += listed.away
            found.users |= listed.users
            found.failures |= listed.failures

        async with asyncio.TaskGroup() as tasks:
            for node in nodes:
                tasks.create_task(one(node))
        found.rows.sort(key=lambda row: row.home)
        found.rows, _ = page_of(found.rows, replace(wanted, node=None))
        return found

    async def one(self, node: int, pid: int) -> ProcessRow:
        """Return the process `pid` of `node`. Raises MosixError `no-such-process`."""
        if self.is_here(node):
            rows, _failure = await self._own_rows(False)
        else:
            rows = _rows(await self.ask(node, "process.table", {"pid": pid}), node)
        row = next((row for row in rows if row.pid == pid), None)
        if row is None:
            raise MosixError("no-such-process", f"Process {pid} has ended.", EXIT_NOT_FOUND)
        return self._with_permission(row) if self.is_here(node) else row

    async def _list_local(self, wanted: Wanted, with_reasons: bool) -> Listing:
        rows, failure = await self._own_rows(with_reasons)
        page, total = page_of(rows, replace(wanted, offset=0, count=wanted.offset + wanted.count))
        return Listing(
            [self._with_permission(row, wanted.guests == "only") for row in page],
            total,
            len(rows),
            sum(1 for row in rows if row.node),
            {row.user for row in rows},
            {0: failure} if failure else {},
        )

    async def _list_remote(self, node: int, wanted: Wanted, with_reasons: bool) -> Listing:
        args = {
            "sort": wanted.sort,
            "down": wanted.descending,
            "user": wanted.user,
            "text": wanted.text,
            "node": wanted.node,
            "guests": wanted.guests,
            "active_only": wanted.active_only,
            "count": min(MAX_TOLD, wanted.offset + wanted.count),
            "cantmove": with_reasons,
        }
        try:
            answer = await self.ask(node, "process.table", args)
            total, in_all, away = (int(answer[name]) for name in ("total", "all", "away"))
            return Listing(_rows(answer, node), total, in_all, away, {str(name)[:64] for name in answer["users"]})
        except KeyError, TypeError, ValueError:
            return Listing(failures={node: "Its list of processes makes no sense."})
        except MosixError as error:
            return Listing(failures={node: error.message})

    async def _own_rows(self, with_reasons: bool) -> tuple[list[ProcessRow], str]:
        """Return all local processes, and the error message if the daemon could not say where they run."""
        failure, pids = "", await asyncio.to_thread(local_pids)
        try:
            args = {"cantmove": with_reasons}
            listed = (await self._client.request("process.list", args, timeout_s=REASONS_S)).get("processes", [])
        except MosixError as error:
            listed, failure = [], error.message
        places = {row["pid"]: row for row in listed if isinstance(row, dict) and isinstance(row.get("pid"), int)}
        async with self._reader_lock:
            return await asyncio.to_thread(self._process_reader.rows, places, pids), failure

    def _with_permission(self, row: ProcessRow, is_for_sending: bool = False) -> ProcessRow:
        is_steered_at_home = row.guest and not is_for_sending
        why_not = f"It is a guest: steer it at its home, node {row.guest}." if is_steered_at_home else ""
        why_not = why_not or self._user.why_not_process(row.uid)
        return replace(row, home=self._live.cluster["own_node"], why_not=why_not)


def _rows(answer: dict[str, Any], node: int) -> list[ProcessRow]:
    try:
        return [replace(row, home=node) for row in msgspec.convert(answer.get("rows"), list[ProcessRow])]
    except msgspec.ValidationError as error:
        raise MosixError("bad-answer", f"Node {node} tells processes that make no sense: {error}.") from None
