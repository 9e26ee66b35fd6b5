"""Moves a job started by `mosrun` as soon as it has exec'd its program, unless that was started on its node.

A job that exits, or does not exec within EXEC_S, is dropped. For a job sent to a named node, the result is kept until
mosrun can query it.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable

from omdiscd.admin import process_facts
from omdiscd.admin.evacuation import nobody_listens
from omdiscd.admin.interfaces import MigrationControl, MoveTarget
from omdiscd.admin.processes import not_yours
from omdiscd.control.registry import Caller
from omdiscd.core.admin_process import ProcessIdentity
from omprotocol.bounded_dict import BoundedDict
from omprotocol.errors import EXIT_NOT_FOUND, EXIT_TIMEOUT, MosixError
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

EXEC_S = scaled(10.0)
LOOK_S = 0.01
MAX_WAITING = 1024


class Placement:
    """The jobs that are waiting for their exec."""

    def __init__(self, migration: MigrationControl) -> None:
        self._migration = migration
        self._waiting = 0
        self._results: BoundedDict[int, tuple[int, asyncio.Future[str]]] = BoundedDict(MAX_WAITING)
        self._ordered: dict[int, asyncio.Future[bool]] = {}
        self.order_start: Callable[[int, int, str], Awaitable[asyncio.Future[bool] | None]] | None = None
        """Arranges that a PID's exec of a file starts the program on a node. Its result tells whether that happened."""
        self.is_excluded: Callable[[int], bool] = lambda _pid: False
        """Whether the administrator's lists forbid the balancer to move a PID."""

    async def prepare(self, pid: int, node: int, program: str) -> None:
        """Before `begin`: try to have the ELF file `program` started on `node`, which saves the move."""
        if self.order_start is not None and (outcome := await self.order_start(pid, node, program)) is not None:
            self._ordered[pid] = outcome
            outcome.add_done_callback(lambda _outcome: self._ordered.pop(pid, None))

    def begin(self, who: ProcessIdentity, before: str, to: MoveTarget) -> Awaitable[None]:
        """Register a placement for `result`, and return the awaitable that performs it (`after_exec`)."""
        result: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        ordered = self._ordered.get(who.pid)
        if to != "balance":
            self._results[who.pid] = process_facts.owner(who.pid), result

        async def place() -> None:
            why_not = "the daemon failed or was stopped: see its log."
            try:
                why_not = "" if ordered is not None and await ordered else await self.after_exec(who, before, to)
            finally:
                result.set_result(why_not)

        return place()

    async def result(self, pid: int, caller: Caller) -> str:
        """Wait for the placement of a caller's job. Return why it stays at home, or "" if not. Raises MosixError."""
        if pid not in self._results:
            raise MosixError("no-such-process", f"No placement of process {pid} is known.", EXIT_NOT_FOUND)
        owner, result = self._results[pid]
        if not caller.may_act_for(owner):
            raise not_yours(pid)
        return await asyncio.shield(result)

    async def after_exec(self, who: ProcessIdentity, before: str, to: MoveTarget) -> str:
        """Wait until the process runs another image than `before`, then move it.

        Returns why it stays at home, which is also logged; "" when it has moved or ended.
        """
        if self._waiting >= MAX_WAITING:
            log.warning("process %d is not placed: too many jobs start at once", who.pid)
            return "too many jobs start at once."
        self._waiting += 1
        try:
            if await self._wait_for_exec(who, before) and not (to == "balance" and self.is_excluded(who.pid)):
                await self._migration.move(who.pid, to, nobody_listens)
        except MosixError as error:
            if error.code in ("no-such-process", "ended"):
                return ""
            level = logging.DEBUG if to == "balance" else logging.WARNING
            log.log(level, "process %d runs at home: %s", who.pid, error.message)
            return error.message
        finally:
            self._waiting -= 1
        return ""

    async def _wait_for_exec(self, who: ProcessIdentity, before: str) -> bool:
        deadline = time.monotonic() + EXEC_S
        while time.monotonic() < deadline:
            stat = process_facts.read_stat(who.pid)
            if stat.identity != who or stat.state in "ZX":
                return False
            now = process_facts.image(who.pid)
            if now != before and not now.endswith(":0"):  # 0: in the middle of exec
                return True
            await asyncio.sleep(LOOK_S)
        raise MosixError("timeout", f"its program did not start within {EXEC_S:g} s.", EXIT_TIMEOUT)
