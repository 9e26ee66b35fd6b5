"""The service behind `mostime`: keeps a tally of the descendants of each process that has asked for one.

It measures nothing itself.  It sorts what the daemon learns anyway: the catcher's stays and start events, the
balancer's samples, and the moves and recalls.  While no process is followed, each of them returns at once.
"""

import asyncio
import contextlib
import time
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from balancer.candidates import peer_reason
from balancer.events import ProcessSample
from balancer.reasons import StartsHere
from balancer.runs import TOO_SHORT
from balancer.vetoes import IMPORTING, PASS_OF_PLACEABLE, STARTING_WORKER
from migrated.catch.describe import IN_CONTAINER, is_in_other_namespaces
from migrated.probe.status import children_or_empty
from omdiscd.admin import process_facts
from omdiscd.admin.interfaces import Usage
from omdiscd.balancing.automatic import PART_OF_OPENMOSIX
from omdiscd.balancing.plugin import Balancing
from omdiscd.balancing.surveys import NOT_SURVEYED
from omdiscd.cluster.node import MemberView
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.admin_process import ProcessIdentity
from omdiscd.core.command_load import CommandLoad
from omdiscd.core.command_tally import OTHERS, CommandTally, ProgramUse, RunMember
from omdiscd.following.advice import with_advice
from omdiscd.following.lineage import FollowedProcess, Lineage
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.migration.attempt import Attempt
from omdiscd.migration.recalls import RecallOrder
from omdiscd.migration.service import Migration
from omdiscd.placement.messages import CatchFollowed, CatchReport, FollowedStay, StartEvent
from omdiscd.placement.service import PlacementService
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.no_remedy import PASSING
from omprotocol.reason import NO_REASON, Reason
from omprotocol.timeouts import scaled

FOLLOWED_MAX, FOLLOWED_PER_USER = 1024, 128
REFUSALS_MAX: Final = 1024
REFUSAL_VALID_S: Final = 1.0
EXPLAINED_PER_TICK: Final = 4
EXPLANATION_VALID_S: Final = 3.0
LAST_REPORTS_S: Final = scaled(3.0)
"""How long the end of a command waits for the reports of its last runs."""
_POLL_S: Final = 0.01
_OF_YOUNG_PROCESSES: Final = {(TOO_SHORT,), (PASS_OF_PLACEABLE,), (STARTING_WORKER,), (IMPORTING,), (NOT_SURVEYED,)}
_NOT_CAUGHT: Final = Reason("its start was not examined in time", advice=PASSING)
_SENT_HOME: Final = {
    "balancer": Reason("a balancer found home the better place for it", advice=PASSING),
    "request": Reason("a user asked for that, or its host was being emptied", advice=PASSING),
}


class CommandUse(msgspec.Struct):
    """What the descendants of a command have done. `is_complete`: no report of a run was lost or is still due.

    `mean_busy`: how many of them have used or waited for a processor at home, on average. `at_once`: how many were
    busy on all nodes together, for at least a fifth of the time. `unused_share`: the share of the other nodes'
    CPU time that was idle. `missed_share`: the share that was idle while home was overloaded.
    """

    is_complete: bool
    programs: list[ProgramUse]
    mean_busy: float = 0.0
    at_once: int = 0
    unused_share: float = 0.0
    missed_share: float = 0.0


@dataclass
class _Command:
    caller: Caller
    identity: ProcessIdentity
    tally: CommandTally = field(default_factory=CommandTally)
    load: CommandLoad = field(default_factory=CommandLoad)
    placed: dict[int, int] = field(default_factory=dict)
    """The host of each placed run, by PID."""
    is_complete: bool = True

    def name_for(self, uid: int, name: str) -> str:
        """The scripts and files of other users are not the caller's business."""
        return name if self.caller.may_act_for(uid) else OTHERS


class Following:
    """See `omdiscd.cluster.service.Service`.  `node` is this node's number."""

    def __init__(self, node: int, migration: Migration, balancing: Balancing, placement: PlacementService) -> None:
        self._node, self._migration, self._balancing, self._placement = node, migration, balancing, placement
        self._commands: dict[int, _Command] = {}
        self._refusals: dict[int, StartEvent] = {}
        self._explained: dict[Hashable, tuple[float, Reason]] = {}
        self._asked = self._answered = 0
        balancing.on_sample(self._sampled)
        migration.on_attempt(self._attempted)
        migration.on_usage = self._used
        migration.recalls.on_recall = self._recalled
        placement.note_report = self._reported

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("follow.begin", self._begin, "anyone")
        verbs.add("follow.end", self._end, "anyone")

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """It keeps nothing of other nodes."""

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    async def _begin(self, caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        if not caller.pid:
            raise MosixError("not-followed", "The openMosix daemon runs in another PID namespace.", EXIT_NOT_FOUND)
        own = sum(command.caller.uid == caller.uid for command in self._commands.values())
        if own >= FOLLOWED_PER_USER or len(self._commands) >= FOLLOWED_MAX:
            raise MosixError("busy", "The openMosix daemon already follows too many commands.")
        self._commands[caller.pid] = _Command(caller, process_facts.read_stat(caller.pid).identity)
        self._tell_catcher()
        return {"pid": caller.pid}

    async def _end(self, caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        if (command := self._commands.get(caller.pid)) is None or not _lives(command.identity):
            raise MosixError("not-followed", "The openMosix daemon was restarted meanwhile.", EXIT_NOT_FOUND)
        try:
            async with asyncio.timeout(LAST_REPORTS_S):
                await self._until_reported(command)
        except TimeoutError:
            command.is_complete = False
        self._commands.pop(caller.pid, None)
        self._tell_catcher()
        load = command.load.mean_busy, command.load.at_once, command.load.unused_share, command.load.missed_share
        use = CommandUse(command.is_complete and not command.placed, command.tally.result(), *load)
        plain: dict[str, Any] = msgspec.to_builtins(use, str_keys=True)
        return plain

    async def _until_reported(self, command: _Command) -> None:
        """A job's parent can see its end before the daemon has heard of its last move, or the catcher of its end."""
        while any(map(command.tally.knows, self._migration.moving())):
            await asyncio.sleep(_POLL_S)
        while self._tell_catcher():
            asked = self._asked
            while self._answered < asked:
                await asyncio.sleep(_POLL_S)
            if all(map(process_facts.exists, command.placed)):
                return

    def _tell_catcher(self) -> bool:
        self._asked += 1
        return self._placement.follow(CatchFollowed(frozenset(self._commands), self._asked))

    def _reported(self, report: CatchReport) -> None:
        self._answered = max(self._answered, report.serial)
        if not self._commands:
            return
        self._refusals |= {event.pid: event for event in report.events if event.what == "stayed"}
        for news in report.followed:
            if (stay := news.stay).ended is None:
                self._started(news)
                continue
            for command in self._commands.values():
                if stay.pid in command.placed:
                    del command.placed[stay.pid]
                    command.tally.left_host(stay.pid, stay.node, stay.cpu_s, stay.ended - stay.began)
        for command in self._commands.values():
            command.is_complete &= not report.has_gap
            for event in report.events:
                if event.what == "came home":
                    why = with_advice(event.reason) or _SENT_HOME["request"]
                    command.tally.came_home(event.pid, why, is_guess=not event.why)
        self._refusals = dict(list(self._refusals.items())[-REFUSALS_MAX:])

    def _started(self, start: FollowedStay) -> None:
        stay, refusal = start.stay, self._refusals.pop(start.stay.pid, None)
        if stay.node:
            why = NO_REASON
        elif refusal is not None and abs(refusal.at - stay.began) < REFUSAL_VALID_S:
            why = with_advice(refusal.reason)
        else:
            rule = Reason.from_wire(start.why) or self._placement.why_not_placed(stay.uid, start.program)
            why = with_advice(rule or Reason.from_wire(start.why_no_host)) or _NOT_CAUGHT
        for command in filter(None, map(self._commands.get, start.commands)):
            name = command.name_for(stay.uid, stay.program)
            command.tally.started(stay.pid, name, stay.node, why, start.program.path, stay.began)
            if stay.node:
                command.placed[stay.pid] = stay.node

    def _sampled(self, samples: Sequence[ProcessSample], now: float) -> None:
        if not self._commands:
            return
        if ended := [pid for pid, command in self._commands.items() if not _lives(command.identity)]:
            self._commands = {pid: command for pid, command in self._commands.items() if pid not in ended}
            self._tell_catcher()
        self._explained = {key: entry for key, entry in self._explained.items() if now < entry[0]}
        explained_max = len(self._explained) + EXPLAINED_PER_TICK
        lineage = Lineage(self._commands, self._placement.takes_children_along)
        demands: dict[int, list[float]] = {pid: [] for pid in self._commands}
        for sample in samples:
            if found := lineage.find(sample.pid, sample.cpu_s):
                if tracked := self._balancing.core.processes.tracked.get(sample.pid):
                    for pid in found.commands:
                        demands[pid].append(tracked.demand)
                is_young = sample.vetoes in _OF_YOUNG_PROCESSES and not (sample.locked or sample.exempt)
                if found.is_young_fork or sample.exempt == PART_OF_OPENMOSIX:
                    why = NO_REASON
                elif _is_in_container(sample.pid):
                    why = with_advice(IN_CONTAINER)
                else:
                    why = self._why_young(found) if is_young else self._why_stays(sample, found, explained_max)
                for tally, member in self._tallies(found):
                    tally.sampled(member, sample.cpu_s, why, is_lasting=not is_young)
        for away in self._balancing.away_samples():
            for command in self._commands.values():
                command.tally.sampled_away(away.pid, away.node, away.cpu_s)
        self._note_loads(demands, now)

    def _note_loads(self, demands: dict[int, list[float]], now: float) -> None:
        core, away = self._balancing.core, self._migration.away()
        peers = core.peers.facts(core.gossip, core.trust, now)
        hosts = [peer for peer in peers if not peer.incompatible and not peer_reason(peer, core.settings.limits)]
        for pid, command in self._commands.items():
            jobs = command.placed | {one.pid: one.node for one in away if command.tally.knows(one.pid)}
            command.load.tick(demands[pid], jobs.values(), hosts, is_crowded=self._placement.is_crowded)

    def _why_young(self, found: FollowedProcess) -> Reason:
        why = self._placement.why_not_placed(found.uid, found.program)
        return with_advice(
            why or (StartsHere.NOT_LEARNED() if self._placement.is_crowded else StartsHere.HOME_HAD_ROOM())
        )

    def _why_stays(self, sample: ProcessSample, found: FollowedProcess, explained_max: int) -> Reason:
        """An explanation takes milliseconds, so processes that are alike share one."""
        failure = self._balancing.earlier_failure(sample.pid)
        key = found.uid, found.member.program, sample.exempt, sample.locked, sample.vetoes, failure
        if key not in self._explained and len(self._explained) < explained_max:
            with_survey = bool(sample.exempt or sample.locked or sample.vetoes) and not children_or_empty(sample.pid)
            with contextlib.suppress(MosixError, OSError):  # it has ended
                why = self._balancing.why_stays(sample.pid, with_survey=with_survey)
                if why and process_facts.read_stat(sample.pid).state != "Z":
                    self._explained[key] = time.monotonic() + EXPLANATION_VALID_S, with_advice(why)
        return self._explained[key][1] if key in self._explained else NO_REASON

    def _tallies(self, found: FollowedProcess) -> Iterator[tuple[CommandTally, RunMember]]:
        for command in map(self._commands.__getitem__, found.commands):
            yield command.tally, found.member._replace(program=command.name_for(found.uid, found.member.program))

    def _attempted(self, attempt: Attempt) -> None:
        if not self._commands or attempt.cause:
            return
        along = next((one.members for one in self._migration.away() if one.pid == attempt.pid), ())
        if attempt.target == self._node:
            for command in self._commands.values():
                command.tally.came_home(attempt.pid, _SENT_HOME.get(attempt.by, _SENT_HOME["request"]), is_guess=True)
        elif found := Lineage(self._commands, self._placement.takes_children_along).find(attempt.pid):
            for tally, member in self._tallies(found):
                tally.moved(member, attempt.target, along)
        else:  # it may have ended already
            for command in self._commands.values():
                command.tally.moved(attempt.pid, attempt.target)

    def _used(self, pid: int, usage: Usage) -> None:
        if usage.has_slow_queue:
            for command in self._commands.values():
                command.tally.used_slow_queue(pid)

    def _recalled(self, pid: int, order: RecallOrder) -> None:
        for command in self._commands.values():
            command.tally.came_home(pid, with_advice(order.reason))


def _is_in_container(pid: int) -> bool:
    try:
        return is_in_other_namespaces(pid)
    except OSError:  # it has ended
        return False


def _lives(process: ProcessIdentity) -> bool:
    try:
        return process_facts.read_stat(process.pid).identity == process
    except MosixError:
        return False
