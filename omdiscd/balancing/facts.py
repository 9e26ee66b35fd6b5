"""Builds the balancer's `ProcessSample` for each busy local process: its usage and any reasons not to move it.

Combines the sampler's data with per-process rules, the guest list and the `cantmove` survey. Survey results are cached,
because they are expensive.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection, Hashable

from balancer.candidates import LOCKED
from balancer.decay import DecayChoice
from balancer.events import ProcessSample
from balancer.reasons import NotMoved
from balancer.runs import TOO_SHORT, is_held_for_system_time
from migrated.core.hints import Hints
from migrated.core.refusals import listed
from migrated.probe.status import ProcessVanished, children, children_or_empty, layout_of, read_facts
from omdiscd.admin.interfaces import GuestHere, MigrationControl
from omdiscd.admin.service import AdminService
from omdiscd.balancing.automatic import (
    NO_LISTS,
    OWN,
    PART_OF_OPENMOSIX,
    Selection,
    exempt_reason,
    is_part_of_openmosix,
    remedy_for,
)
from omdiscd.balancing.failed_moves import FailedMoves
from omdiscd.balancing.guest_groups import guest_group
from omdiscd.balancing.programs import DesktopClients, control_group
from omdiscd.balancing.sampling.local_calls import LocalCalls
from omdiscd.balancing.sampling.pool_tasks import PoolTasks
from omdiscd.balancing.sampling.sampler import Sampler, Seen, age_s, resident_bytes, uptime_s
from omdiscd.balancing.sampling.slurm_tasks import shares_of, slurm_tasks_of
from omdiscd.core.admin_process import ProcessRules
from omdiscd.io.program_keys import (
    arguments_key,
    arguments_of,
    is_wide,
    is_worker_without_semaphores,
    program_key,
    program_names,
    program_of,
    spawner_arguments,
)
from omdiscd.migration.recalls import Recalls
from omprotocol.errors import MosixError
from omprotocol.known_programs import profile_of
from omprotocol.portable import is_portable_process
from omprotocol.reason import Reason, reworded

REASONS_FOR_S = 5.0
SURVEY_SHARE = 0.005
"""Of a processor, for repeating the survey of one process.  With a thousand mappings, a survey takes 0.1 s."""
REFUSED_FOR_S = 30.0
ARRIVING_S = 5.0
MAX_SURVEYS = 16
"""Processes surveyed per tick; the others wait for a later one."""
PAUSED_BYTES = 16 << 20
"""A smaller process is not surveyed early for want of memory."""
YOUNG_S = 2.0
IMPORTS_S = 1.0
"""The CPU time within which a pool's worker usually opens its semaphores, which would recall it from another node."""
STARTING_WORKER = NotMoved.STARTING_WORKER()
IMPORTING = NotMoved.IMPORTING()
IMPORTING_S, IMPORTING_READS = 2.0, 20
"""A Python process is taken to import if it has used less CPU time, and made so many reads since its last sample."""
PASS_S = 2.0
"""The CPU time below which a compiler's pass or a placed job is not moved: that effort places a dozen programs."""
PASS_OF_PLACEABLE = NotMoved.PLACED_INSTEAD()
NOT_SURVEYED = NotMoved.NOT_SURVEYED()
CHILD_OF_GUEST = NotMoved.CHILD_OF_GUEST()
_HAS_CHILDREN = NotMoved.WITH_CHILDREN()
IsTooShort = Callable[[ProcessSample, float], bool]


class ProcessFactsOfHere:
    """Samples local processes and caches their reasons not to move. One per daemon."""

    def __init__(
        self,
        administration: AdminService,
        migration: MigrationControl,
        lists: Selection = NO_LISTS,
        recalls: Recalls | None = None,
    ) -> None:
        self._recalls = recalls or Recalls()
        self._lists = lists
        self._admin = administration
        self._migration = migration
        self._sampler = Sampler()
        self._local_calls = LocalCalls()
        self._pool_tasks = PoolTasks()
        self._reasons: dict[tuple[int, int, str], tuple[float, tuple[str, ...], str]] = {}
        self._failed = FailedMoves(REFUSED_FOR_S)
        self._guests: dict[int, GuestHere] = {}
        self._held: dict[int, float] = {}
        self.is_placeable: Callable[[int], bool] = lambda _pid: False
        """Whether a process runs a program that is started on other nodes."""
        self.are_jobs_starting: Callable[[], bool] = lambda: True
        self.avoided: Callable[[tuple[int, int]], frozenset[int]] = lambda _process: frozenset()
        """By PID and start time: the nodes that lack an instruction of a process."""
        self.portable_only: frozenset[int] = frozenset()
        """The nodes that run only portable jobs of this node."""

    def refused(self, pid: int, reason: str, now: float, code: str = "") -> None:
        """Record a failed move, so that the process is left alone for a while or until its next exec."""
        self._failed.note(pid, _program(pid), reason, code, now, is_guest=self.is_guest(pid))

    def is_guest(self, pid: int) -> bool:
        """True for a process of another node."""
        return pid in self._guests

    def new_guests(self) -> list[GuestHere]:
        """The guests that have arrived since the last call."""
        before = self._guests
        self._guests = {guest.pid: guest for guest in self._migration.guests()}
        return [guest for pid, guest in self._guests.items() if pid not in before]

    def keep(self, pid: int) -> None:
        """Keep reporting a process that is being suspended, with its current memory size."""
        self._held[pid] = resident_bytes(pid)

    def forget(self, pid: int) -> None:
        """Undo `keep`: the process has resumed or exited."""
        self._held.pop(pid, None)

    @property
    def held_bytes(self) -> float:
        """Memory that suspended processes had; the core subtracts it from what is in use."""
        return sum(self._held.values())

    def sample(
        self,
        now: float,
        own_node: int,
        members: Collection[int],
        is_too_short: IsTooShort | None = None,
        *,
        is_running_out: bool = False,
    ) -> list[ProcessSample]:
        """One sample per busy process, guests under their PID on this machine.

        `is_too_short` (see `balancer.runs.Runs`) names the new processes that are not worth a survey.  While memory
        `is_running_out`, every job that is large enough to be paused gets one.
        """
        self._failed.forget_changed(_program, now)
        guests = self._guests
        away = {pid for entry in self._migration.away() for pid in entry.tree}
        uptime = uptime_s()
        seen = [entry for entry in self._sampler.sweep(now, self._held) if entry.pid not in away]
        alive = {(entry.pid, entry.start_ticks, entry.command) for entry in seen}
        self._reasons = {key: value for key, value in self._reasons.items() if key in alive}
        surveys = MAX_SURVEYS
        desktop = DesktopClients()
        samples, in_the_kernel = [], set()
        for entry in seen:
            guest = guests.get(entry.pid)
            names = program_names(entry.pid, entry.command)
            exempt = self._exempt(entry, names)
            sample = self._sample(entry, guest, exempt, uptime, own_node, members)
            if entry.parent in guests and guests[entry.parent].is_placed:
                sample.vetoes = (CHILD_OF_GUEST,)
                samples.append(sample)
                continue
            arguments: list[bytes] = []
            if guest is None and names and not exempt and not sample.yields:
                arguments = arguments_of(entry.pid)
                spawner = spawner_arguments(entry.pid, arguments)
                sample.program = program_key(entry.uid, entry.command, names, arguments, spawner)
                sample.arguments = arguments_key(arguments)
                sample.recent_tasks = self._pool_tasks.recent(entry)
                sample.avoided = self.avoided((entry.pid, entry.start_ticks))
                if self.portable_only and is_portable_process(entry.pid):
                    sample.also_allowed = self.portable_only
                if is_held_for_system_time(sample):
                    in_the_kernel.add((entry.pid, entry.start_ticks))
                    local_s = entry.system_s * self._local_calls.share(entry.pid, entry.start_ticks, sample.program)
                    sample.uncounted_s = max(0.0, sample.uncounted_s - local_s)
            is_at_risk = is_running_out and bool(sample.program) and entry.rss_bytes >= PAUSED_BYTES
            if rest := self._failed.veto(entry.pid, now) or self._recalls.rest(
                entry.pid, entry.start_ticks, now, sample.program
            ):
                sample.vetoes = (rest,)
                sample.is_freezable = is_at_risk and not any(self._vetoes(entry, now, True, desktop)[:2])
            elif not is_at_risk and (early := self._too_early(entry, sample, names, arguments, is_too_short, now)):
                sample.vetoes = (early,)
            elif guest is None and not exempt:
                sample.vetoes, server, asked = self._vetoes(entry, now, surveys > 0 or is_at_risk, desktop)
                sample.exempt = self._exempt(entry, names, server) if server else ""
                surveys -= asked
            sample.is_placeable_compiler = not sample.vetoes and self._is_placeable_compiler(entry, sample)
            sample.is_wide = not sample.vetoes and bool(sample.program) and is_wide(entry.pid)
            samples.append(sample)
        self._local_calls.keep_only(in_the_kernel)
        self._pool_tasks.keep_only({entry.pid for entry in seen})
        self._add_asked(samples)
        return samples

    def _add_asked(self, samples: list[ProcessSample]) -> None:
        """Give each process its share of what its Slurm job has asked for.  A guest's home has worked that out."""
        busy = slurm_tasks_of(sample.pid for sample in samples if sample.program)
        shares = shares_of(busy | slurm_tasks_of(entry.pid for entry in self._migration.away())) if busy else {}
        for sample in samples:
            if (guest := self._guests.get(sample.pid)) is not None:
                sample.asked_cpus, sample.asked_bytes = guest.hints.asked_cpus, guest.hints.asked_bytes
            elif sample.pid in shares:
                sample.asked_cpus, sample.asked_bytes = shares[sample.pid]

    def obstacles(self, pid: int, now: float) -> tuple[list[str], str]:
        """Return the reasons that keep the balancer from moving this process now, and advice for its user."""
        guests = self._migration.guests()  # also those that have come since the last tick
        guest = next((one for one in guests if one.pid == pid), None)
        if guest is None and guest_group(pid) is not None:
            return [CHILD_OF_GUEST], ""
        entry = Sampler().look_at(pid, now) if guest is None else None
        found, cure = list[str](), ""
        if guest is None and (reasons := self._migration.cantmove(pid)):
            found, cure = [line := listed(reasons)], line.advice
        elif failure := self._failed.veto(pid, now):
            found = [failure]
        rules = self._rules(pid) if guest is None else _rules_from_hints(guest.hints)
        if rules is not None and rules.lock:
            found.append(LOCKED)
        names = program_names(pid, entry.command) if entry is not None else set()
        if entry is not None and (exempt := self._exempt(entry, names, DesktopClients().server_of(pid))):
            found.append(reworded(exempt, f"the balancer leaves it alone because {exempt}"))
            cure = cure or remedy_for(exempt, entry.uid)
        if entry is not None and (rest := self._recalls.rest(pid, entry.start_ticks, now, program_of(pid))):
            found.append(rest)
        return found, cure

    def _too_early(
        self,
        entry: Seen,
        sample: ProcessSample,
        names: set[str],
        arguments: list[bytes],
        is_too_short: IsTooShort | None,
        now: float,
    ) -> str:
        """Why a young process is not worth a move yet; empty if it may be."""
        if sample.program and sample.age_s < YOUNG_S and is_too_short and is_too_short(sample, now):
            return TOO_SHORT
        if entry.cpu_s < IMPORTS_S and is_worker_without_semaphores(entry.pid, arguments):
            return STARTING_WORKER
        if sample.program and sample.recent_tasks is None and _is_importing(entry, names):
            return IMPORTING
        is_spared = entry.cpu_s < PASS_S and (self.is_guest(entry.pid) or self.are_jobs_starting())
        return PASS_OF_PLACEABLE if is_spared and self._is_of_placed_program(entry, sample) else ""

    def _is_placeable_compiler(self, entry: Seen, sample: ProcessSample) -> bool:
        return any(map(_runs_compiler, (entry.pid, entry.parent))) and self._is_of_placed_program(entry, sample)

    def _is_of_placed_program(self, entry: Seen, sample: ProcessSample) -> bool:
        if (guest := self._guests.get(entry.pid)) is not None:
            return guest.is_placed  # it would move by way of its home
        return bool(sample.program) and any(map(self.is_placeable, (entry.parent, entry.pid)))

    def _exempt(self, entry: Seen, names: set[str], server: str = "") -> str:
        if entry.pid in self._guests:
            return PART_OF_OPENMOSIX if is_part_of_openmosix(entry, names) else ""
        lists = self._lists.for_job(has_consent=(rules := self._rules(entry.pid)) is not None and rules.consent)
        return exempt_reason(entry, control_group(entry.pid), names, server, lists)

    def _sample(
        self,
        entry: Seen,
        guest: GuestHere | None,
        exempt: str,
        uptime: float,
        own_node: int,
        members: Collection[int],
    ) -> ProcessSample:
        rules = self._rules(entry.pid) if guest is None else _rules_from_hints(guest.hints)
        return ProcessSample(
            pid=entry.pid,
            home=guest.home if guest is not None else own_node,
            cpu_s=entry.cpu_s,
            run_delay_s=entry.run_delay_s,
            rss_bytes=self._held.get(entry.pid, float(entry.rss_bytes)),
            age_s=age_s(entry, uptime),
            io_calls=entry.traffic.calls,
            io_bytes=entry.traffic.size_bytes,
            exempt=exempt,
            locked=rules is not None and rules.lock,
            allowed=_allowed(rules, own_node, members),
            decay=_decay(rules),
            may_hold=guest is None,
            yields=guest is None and self._serves_a_move(entry, uptime),
            group=entry.group,
            uncounted_s=entry.uncounted_s,
        )

    def _serves_a_move(self, entry: Seen, uptime: float) -> bool:
        """Whether the process is part of a move: one of ours, a tool a shim started, or a restored process whose lease
        still counts.
        """
        is_new = age_s(entry, uptime) < ARRIVING_S
        return entry.command in OWN or (is_new and self._sampler.command_of(entry.parent) in OWN)

    def _rules(self, pid: int) -> ProcessRules | None:
        try:
            return self._admin.processes.rules(pid)
        except MosixError:
            return None

    def _vetoes(
        self, entry: Seen, now: float, may_ask: bool, desktop: DesktopClients
    ) -> tuple[tuple[str, ...], str, int]:
        """Return the reasons against a move, the desktop server it uses, and the number of surveys made (0 or 1)."""
        key = (entry.pid, entry.start_ticks, entry.command)
        known = self._reasons.get(key)
        if known is not None and known[1] == (_HAS_CHILDREN,) and not children_or_empty(entry.pid):
            known = None  # many libraries run a short command when they are imported
        if known is not None and (now < known[0] or not may_ask):
            return known[1], known[2], 0
        if not may_ask:
            return (NOT_SURVEYED,), "", 0
        began_s = time.thread_time()
        try:
            reasons = (
                (_HAS_CHILDREN,)
                if children(entry.pid)
                else tuple(listed([why]) for why in self._migration.cantmove(entry.pid))
            )
        except (ProcessVanished, OSError):
            reasons = (Reason("it has ended"),)
        server = desktop.server_of(entry.pid)
        self._reasons[key] = now + max(REASONS_FOR_S, (time.thread_time() - began_s) / SURVEY_SHARE), reasons, server
        return reasons, server, 1


def _runs_compiler(pid: int) -> bool:
    try:
        return profile_of(os.readlink(f"/proc/{pid}/exe")).is_driver
    except OSError:  # it has ended
        return False


def _is_importing(entry: Seen, names: set[str]) -> bool:
    is_reading = entry.cpu_s < IMPORTING_S and entry.traffic.last_reads >= IMPORTING_READS
    return is_reading and any(profile_of(name).imports_modules for name in names)


def _program(pid: int) -> Hashable | None:
    """A key that changes on exec or PID reuse; None if the process has exited."""
    try:
        return read_facts(pid).start_ticks, layout_of(pid)
    except ProcessVanished:
        return None


def _rules_from_hints(hints: Hints) -> ProcessRules:
    """A guest's settings, from its hints. Its allowed nodes are checked by its home node when a move is requested."""
    return ProcessRules(hints.locked, hints.decay, hints.own_rate, hints.own_interval_s)


def _allowed(rules: ProcessRules | None, own_node: int, members: Collection[int]) -> frozenset[int] | None:
    if rules is None or not rules.migfilter:
        return None
    return frozenset(node for node in (own_node, *members) if rules.allows(node))


def _decay(rules: ProcessRules | None) -> DecayChoice:
    if rules is None:
        return DecayChoice()
    if rules.decay == "own" and (rules.own_rate, rules.own_interval_s) == (1000, 1):
        return DecayChoice("none")
    return DecayChoice(rules.decay, rules.own_rate, rules.own_interval_s)
