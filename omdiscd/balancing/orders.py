"""Carries out the balancer's commands: lease requests, moves, returns, suspensions and urgent gossip.

The result of a lease request or a move, success or failure, goes back to the core as an event.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

import msgspec

from balancer.events import (
    AskLease,
    BalancerEvent,
    BringHome,
    Command,
    HoldEnded,
    HoldProcess,
    LeaseAnswered,
    LinkProbed,
    MoveEnded,
    Place,
    ReleaseLease,
    ReleaseProcess,
    SendVector,
    StartMove,
    StopPrecopy,
    TickSoon,
)
from balancer.links import LinkBook
from migrated.core.hints import NO_HINTS
from migrated.probe.status import read_facts
from omdiscd.balancing.advice import Advice
from omdiscd.balancing.facts import ProcessFactsOfHere
from omdiscd.balancing.link_probe import probe_link
from omdiscd.balancing.sampling.shim_time import ShimTime
from omdiscd.cluster.node import ThisNode
from omdiscd.migration.recalls import RecallOrder
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError
from omprotocol.peer import no_progress
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
RELEASE_TIMEOUT_S = scaled(2.0)
UNKNOWN_MS = -1.0
"""The freeze time of a move that reported none; the cost model ignores it."""


class Orders:
    """Runs commands as tasks; `feed` gives the core an event. Commands are dropped until `tasks` is set."""

    def __init__(
        self,
        node: ThisNode,
        migration: Migration,
        facts: ProcessFactsOfHere,
        advice: Advice,
        feed: Callable[[BalancerEvent], None],
    ) -> None:
        self.tasks: asyncio.TaskGroup | None = None
        self.gossip_to: Callable[[Iterable[int]], None] = lambda _nodes: None
        self.tick_soon: Callable[[], None] = lambda: None
        self.shim_time = ShimTime(migration)
        self._node = node
        self._migration = migration
        self._facts = facts
        self._advice = advice
        self._feed = feed
        self._holds: dict[int, HoldProcess] = {}
        self._in_precopy: set[int] = set()
        self.is_probing = False

    def carry_out(self, commands: list[Command]) -> None:
        """Start the commands and return immediately."""
        for command in commands:
            match command:
                case AskLease():
                    self._spawn(self._ask_lease(command), "ask lease")
                case ReleaseLease(node=node, ask_id=ask_id):
                    self._spawn(self._release_lease(node, ask_id), "release lease")
                case StartMove():
                    self._spawn(self._move(command), f"move {command.pid}")
                case StopPrecopy(pid=pid):
                    self._stop_precopy(pid)
                case HoldProcess():
                    self._holds[command.pid] = command
                    self._spawn(self._hold(command), f"hold {command.pid}")
                case ReleaseProcess(pid=pid):
                    self._spawn(self._migration.holds.resume(pid), f"let go {pid}")
                case Place():
                    self._advice.placed(command)
                case BringHome():
                    self._spawn(self._bring_home(command), f"bring home {command.pid}")
                case TickSoon():
                    self.tick_soon()
                case SendVector(is_urgent=True):  # the periodic vectors are sent by membership
                    self.gossip_to(command.targets)
                case _:
                    log.debug("balancer.command", extra={"command": type(command).__name__})

    def probe(self, node: int, links: LinkBook) -> None:
        """Start to measure the link to a node.  `links` is only read."""
        self.is_probing = self.tasks is not None
        self._spawn(self._probe(node, links), "probe link")

    async def _probe(self, node: int, links: LinkBook) -> None:
        try:
            probe = await probe_link(self._node, node)
        except (MosixError, OSError) as error:
            log.debug("link.probe_failed", extra={"node": node, "why": str(error)})
        else:
            before = links.of(node)
            self._feed(LinkProbed(node, probe))
            if (link := links.of(node)).is_slow != before.is_slow:
                log.info("link.slow" if link.is_slow else "link.fast", extra={"node": node, "speed": str(link)})
        finally:
            self.is_probing = False

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        if self.tasks is None:
            work.close()
            return
        self.tasks.create_task(work, name=name)

    async def _ask_lease(self, command: AskLease) -> None:
        ask_id, node = command.ask.ask_id, command.node
        granted, load, reason = False, command.ask.load_seen, "no answer"
        try:
            args = {"ask": msgspec.to_builtins(command.ask)}
            answer = await self._node.call_peer(node, "lease-ask", args, command.timeout_s)
            granted, load = answer.get("granted") is True, float(answer.get("load", load))
            reason = str(answer.get("reason", ""))[:200]
        except (MosixError, ValueError, TypeError) as error:
            reason = str(error)
        self._feed(LeaseAnswered(ask_id=ask_id, node=node, granted=granted, load=load, reason=reason))

    async def _release_lease(self, node: int, ask_id: int) -> None:
        try:
            await self._node.call_peer(node, "lease-release", {"ask_id": ask_id}, RELEASE_TIMEOUT_S)
        except MosixError as error:
            log.debug("lease.release_failed", extra={"node": node, "why": error.message})

    async def _move(self, command: StartMove) -> None:
        pid, reason, code = command.pid, "", ""
        report: dict[str, Any] = {}
        hints = msgspec.structs.replace(
            self._advice.hints(pid), ask_id=command.ask_id, left=command.left, is_urgent=command.is_urgent
        )
        is_guest = self._facts.is_guest(pid)

        async def note_progress(body: dict[str, Any]) -> None:
            (self._in_precopy.add if body.get("phase") == "pre-copy" else self._in_precopy.discard)(pid)

        try:
            if is_guest:
                report = dict(await self._migration.send_guest(pid, command.node, hints))
            else:
                for member in command.descendants:
                    await self._migration.holds.resume(member)
                hints = msgspec.structs.replace(hints, launchers=self._facts.launchers(pid))
                report = dict(await self._migration.move(pid, command.node, note_progress, hints))
        except (MosixError, OSError, TimeoutError) as error:
            reason = str(error) or type(error).__name__
            code, causes = (error.code, error.causes) if isinstance(error, MosixError) else ("", [])
            if code != "cancelled":
                why = Reason(reason, causes[0].code, advice=causes[0].advice) if causes else reason
                self._facts.refused(pid, why, time.monotonic(), code)
        self._in_precopy.discard(pid)
        log.info("balancer.move", extra={"pid": pid, "node": command.node, "why": command.why, "failed": reason})
        self._feed(
            MoveEnded(
                pid=pid,
                node=command.node,
                ok=not reason,
                size_bytes=float(report.get("bytes", 0)),
                frozen_s=float(report.get("frozen_ms", UNKNOWN_MS)) / 1e3,
                reason=reason,
                transfer_s=float(report.get("transfer_ms", 0)) / 1e3,
                cpu_s=None if reason or is_guest else await self.shim_time.cpu_s(pid),
                has_stalled=code in ("timeout", "pages-lost"),
            )
        )

    def _stop_precopy(self, pid: int) -> None:
        if pid in self._in_precopy:
            self._in_precopy.remove(pid)
            self._spawn(self._migration.service.cancel(pid), f"stop pre-copy {pid}")

    async def _bring_home(self, command: BringHome) -> None:
        pid, reason = command.pid, self._advice.objection(command.pid, self._node.number)
        try:
            if not reason:
                # Noted first, so that the balancer does not send it away again as soon as it is back.
                start_ticks = read_facts(pid).start_ticks
                self._migration.recalls.note(pid, start_ticks, command.why, time.monotonic(), command.program)
                await self._migration.move(pid, "home", no_progress, NO_HINTS)
                self._migration.recalls.on_recall(pid, RecallOrder(command.why, pid))
        except (MosixError, OSError) as error:
            reason = str(error) or type(error).__name__
        log.info("balancer.return", extra={"pid": pid, "why": command.why, "failed": reason})

    async def _hold(self, command: HoldProcess) -> None:
        pid = command.pid
        log.info("balancer.hold", extra={"pid": pid, "why": command.why})
        self._facts.keep(pid)
        try:
            if pid not in self._migration.moving():
                await self._migration.holds.suspend(pid, command.seconds)
        except (MosixError, OSError) as error:
            log.warning("balancer.not_held", extra={"pid": pid, "why": str(error)})
        finally:
            if self._holds.get(pid) is command:  # else a later one waits for its turn
                del self._holds[pid]
                self._facts.forget(pid)
                self._feed(HoldEnded(pid))
