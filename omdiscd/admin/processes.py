"""Per-process settings (lock, allowed nodes, decay) and the location of processes.

Maintains this node's rules table: children inherit their parent's settings and keep them when it exits, and exited
processes are removed. Owners may change their own processes, administrators all.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Container, Iterator, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

import psutil

from migrated.mfs.server.undo.set_aside_store import KeptDirectory, SetAsideStore
from migrated.probe.relatives import PROXY_CHILD_NAME
from migrated.probe.status import children_or_empty
from omdiscd.admin import process_facts
from omdiscd.admin.cpu_totals import CpuTotals
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.admin.rules_file import load_rules, save_rules
from omdiscd.core.admin_process import DEFAULT_RULES, ProcessIdentity, ProcessRules, ProcessRulesTable, set_rule
from omdiscd.io.time_slices import in_slices
from omprotocol.errors import EXIT_REFUSED, MosixError
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)

CARRY_ON_S = 1.0
"""How often settings are copied to new children.

If a parent exits sooner, its children are matched through mosrun's environment variable; settings it made through the
hpc tree are not inherited.
"""
MAX_ASKED = 256
"""The most migrated processes whose usage is queried for one listing."""


def not_yours(pid: int) -> MosixError:
    """The error for a process of another user."""
    return MosixError("permission", f"Permission denied: process {pid} belongs to another user.", EXIT_REFUSED)


async def _nothing_known(_hosts: Collection[int]) -> Mapping[int, tuple[float, int]]:
    return {}


def _helpers_of(deputy: int, is_placed: bool) -> list[int]:
    """The children that serve a deputy.  That of a placed job has no others, since the job forks on its host."""
    helpers = []
    for child in children_or_empty(deputy):
        with contextlib.suppress(MosixError):  # it has ended
            if is_placed or process_facts.read_stat(child).command == PROXY_CHILD_NAME:
                helpers.append(child)
    return helpers


def _state_of(who: ProcessIdentity) -> str:
    """The letter of /proc/PID/stat; empty if the process is gone."""
    with contextlib.suppress(MosixError):
        if (stat := process_facts.read_stat(who.pid)).identity == who:
            return stat.state
    return ""


class ProcessSettings:
    """Rules of the processes of this node. Except for `facts`, the plain methods read a few files of /proc."""

    def __init__(self, migration: MigrationControl, state_dir: Path) -> None:
        self._migration = migration
        self.read = migration.read
        self._cpu_totals = CpuTotals(state_dir)
        self._state_dir = state_dir
        self._stored = load_rules(state_dir)
        self._table = ProcessRulesTable(self._stored)
        self._last_pid: int | None = None
        """The children up to this PID have got their parents' rules."""
        self._listeners: list[Callable[[], None]] = []
        self.placed_use: Callable[[Collection[int]], Awaitable[Mapping[int, tuple[float, int]]]] = _nothing_known
        """The CPU seconds and resident bytes of the jobs that are placed on these hosts, with their children's."""
        self.paused: Callable[[], frozenset[int]] = frozenset
        """The processes that are paused for lack of memory."""

    def on_change(self, listener: Callable[[], None]) -> None:
        """Call `listener` after each `set`, before its caller gets the answer."""
        self._listeners.append(listener)

    def all_rules(self) -> dict[ProcessIdentity, ProcessRules]:
        """The processes that have rules.  Their descendants inherit them."""
        return self._table.all()

    def rules(self, pid: int) -> ProcessRules:
        """Rules in force for a process, own or inherited. Raises MosixError `no-such-process`."""
        who = process_facts.read_stat(pid).identity
        if not len(self._table):
            return DEFAULT_RULES
        self._table.seen_program(who, process_facts.program(pid))
        return self._table.of(who, process_facts.parents(pid))

    def set(self, pid: int, name: str, value: object, uid: int, is_admin: bool) -> ProcessRules:
        """Change one setting. Raises MosixError `no-such-process`, `permission` or `improper-value`."""
        who = process_facts.read_stat(pid).identity
        self.check_owner(pid, uid, is_admin)
        rules = set_rule(self.rules(pid), name, value)
        if not len(self._table):
            self._last_pid = process_facts.last_pid()
        self._table.put(who, rules)
        self._table.seen_program(who, process_facts.program(pid))
        for listener in self._listeners:
            listener()
        return rules

    def check_owner(self, pid: int, uid: int, is_admin: bool) -> None:
        """Raise MosixError unless `uid` may control the process. A setuid program does not belong to its caller."""
        if {process_facts.owner(pid), *process_facts.all_owners(pid)} != {uid} and not is_admin:
            raise not_yours(pid)

    async def reasons(self, pid: int) -> list[str]:
        """Why the process cannot move.  Raises MosixError, such as `no-such-process`."""
        process_facts.read_stat(pid)
        return list((await self._migration.reasons_of([pid]))[pid])

    def facts(self, pid: int, reasons: list[str] | None = None) -> dict[str, Any]:
        """Where the process is, how often it moved, why it cannot, and its settings, as plain values.

        Without `reasons`, it blocks for a survey.
        """
        plain = asdict(self.rules(pid))
        plain["mignodes"] = sorted(plain["mignodes"])
        plain |= {
            "pid": pid,
            "where": self.where(pid),
            "nmigs": self._migration.nmigs(pid),
            "cantmove": list(self._migration.cantmove(pid)) if reasons is None else reasons,
        }
        return plain

    def where(self, pid: int) -> int:
        """Node on which the process runs; 0 is here. Raises MosixError `no-such-process`."""
        for process in self._migration.away():
            if pid in process.tree:
                return process.node
        process_facts.read_stat(pid)
        return 0

    def has_moved(self, pid: int, report: Mapping[str, Any]) -> None:
        """After a move, count its CPU time, and send the process the signal it asked for (`sigmig`)."""
        self._cpu_totals.add({int(member): cpu_s for member, cpu_s in report.get("used_s", {}).items()})
        with contextlib.suppress(MosixError, ProcessLookupError):  # it has ended meanwhile
            if wanted := self.rules(pid).sigmig:
                os.kill(pid, wanted)

    async def listing(
        self, with_cantmove: bool, only: Collection[int] | None = None, to_survey: Container[int] | None = None
    ) -> list[dict[str, Any]]:
        """One row per local process for `mps`: location, nmigs, lock, usage if migrated, and optionally cantmove.

        For a guest, `guest` is its home node and `home_pid` its PID there. `jail_of` is that home node for every
        process in a guest's jail, and `home_uid` and `home_user` are the guest's user there. `part_of` marks a
        deputy's proxy child or witness, which has its job's command line. If given,
        `only` limits the rows, and `to_survey` those that get cantmove.
        """
        away = {pid: process for process in self._migration.away() for pid in process.tree}
        paused, moved = self.paused(), self._migration.moved()
        guests = {guest.pid: guest for guest in self._migration.guests()}
        no_jail = ("", process_facts.pid_namespace(os.getpid()))
        spaces = ((process_facts.pid_namespace(guest.pid), guest) for guest in guests.values())
        jails = {namespace: guest for namespace, guest in spaces if namespace not in no_jail}
        rows: list[dict[str, Any]] = []
        pids = process_facts.all_pids() if only is None else list(filter(process_facts.exists, only))
        locked = {who.pid: who for who, rules in self._table.all().items() if rules.lock}
        parts = {child: pid for pid, process in away.items() for child in _helpers_of(pid, process.is_placed)}
        async for pid in in_slices(pids):
            process = away.get(pid)
            nmigs = process.nmigs if process else self._migration.nmigs(pid) if pid in moved else 0
            where = process.node if process else 0
            is_locked = pid in locked and bool(_state_of(locked[pid]))  # not yet a child younger than CARRY_ON_S
            rows.append({"pid": pid, "where": where, "nmigs": nmigs, "lock": is_locked})
            if pid in guests:
                guest = guests[pid]
                rows[-1] |= {
                    "guest": guest.home,
                    "home_pid": guest.home_pid,
                    "home_uid": guest.uid,
                    "home_user": guest.user,
                    "nmigs": guest.nmigs,
                }
            if pid in paused:
                rows[-1]["paused"] = True
            if pid in parts:
                rows[-1]["part_of"] = parts[pid]
            if jails and (jailed := jails.get(process_facts.pid_namespace(pid))):
                rows[-1] |= {"jail_of": jailed.home, "home_uid": jailed.uid, "home_user": jailed.user}
        asked = [row for row in rows if row["where"]][:MAX_ASKED]
        placed, uses = await asyncio.gather(
            self.placed_use({row["where"] for row in rows if row["where"] and away[row["pid"]].is_placed}),
            asyncio.gather(*(self._migration.usage(row["pid"]) for row in asked)),
        )
        for row, usage in zip(asked, uses, strict=True):
            if usage is not None:
                row |= {"cpu_s": usage.cpu_s, "rss_bytes": usage.rss_bytes, "waiting": usage.is_waiting}
                row |= usage.outlook.as_fields()
            if row["pid"] in placed:
                row["cpu_s"], row["rss_bytes"] = placed[row["pid"]]
        for row in rows:
            if (cpu_s := self._cpu_totals.total_s(row["pid"], row.get("cpu_s"))) is not None:
                row["cpu_s"] = cpu_s
        self._add_kept_files(rows)
        if with_cantmove:
            await self._add_reasons([row for row in rows if to_survey is None or row["pid"] in to_survey])
        return rows

    def kept_files(self) -> list[KeptDirectory]:
        """The directories of what rollbacks have taken away.  Any user can list their names."""
        return SetAsideStore(self._state_dir).kept()

    def _add_kept_files(self, rows: list[dict[str, Any]]) -> None:
        """A directory that is older than the process is that of an earlier one with its PID."""
        newest = {one.pid: one for one in self.kept_files()}
        for row in rows if newest else ():
            if (kept := newest.get(row["pid"])) is not None:
                with contextlib.suppress(psutil.NoSuchProcess):
                    if psutil.Process(kept.pid).create_time() < kept.made_s + 1:
                        row["kept_in"] = kept.path

    async def _add_reasons(self, rows: list[dict[str, Any]]) -> None:
        reasons = await self._migration.reasons_of([row["pid"] for row in rows])
        for row in rows:
            row["cantmove"] = list(reasons[row["pid"]])

    async def run(self) -> None:
        """Update and store the rules table periodically, until cancelled. Idle while the table is empty."""
        try:
            while True:
                await next_beat(CARRY_ON_S)
                if len(self._table):
                    async for _ in in_slices(self._passing_on()):
                        pass
                self._store()
        finally:
            self._store()

    def _store(self) -> None:
        self._cpu_totals.store()
        now = self._table.all()
        if now == self._stored:
            return
        self._stored = now
        try:
            save_rules(self._state_dir, now)
        except OSError as error:
            log.warning("admin.rules_not_stored", extra={"path": str(self._state_dir), "error": error.strerror})

    def carry_on(self) -> None:
        """Copy inherited settings to new children, and drop the settings of processes that have exited."""
        for _ in self._passing_on():
            pass

    def _passing_on(self) -> Iterator[None]:
        """The steps of `carry_on`.  It searches for orphans only if a process with settings has ended."""
        earlier, self._last_pid = self._last_pid, process_facts.last_pid()
        queue, ended = self._table.identities(), {}
        ruled = {who.pid for who in queue}
        for who in queue:  # grows while it is walked
            yield
            children = children_or_empty(who.pid)
            # In this order, so that a process which ends in between counts as ended.
            if (state := _state_of(who)) in ("", "Z"):
                ended[who.pid] = self._table.of(who, ()).for_child()
            if not state:
                self._table.drop(who)
                continue
            self._table.seen_program(who, process_facts.program(who.pid))
            for child in children:
                if child not in ruled:
                    yield
                    queue += self._inherit(child, self._table.of(who, ()).for_child())
        for pid in process_facts.pids_since(earlier) if ended else ():
            yield
            if (rules := ended.get(process_facts.job_of(pid))) is not None:
                self._inherit(pid, rules)

    def _inherit(self, pid: int, rules: ProcessRules) -> list[ProcessIdentity]:
        """Give the process these rules, unless it has its own.  Returns the process, if it has got them."""
        with contextlib.suppress(MosixError):  # it has ended, or the table is full
            if (who := process_facts.read_stat(pid).identity) not in self._table:
                self._table.put(who, rules)
                return [who]
        return []
