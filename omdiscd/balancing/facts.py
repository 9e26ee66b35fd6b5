"""Builds the balancer's `ProcessSample` for each busy local process, and for the idle ones that would move with it.

Combines the sampler's data with per-process rules, the guest list, the division into subtrees and their surveys.
"""

import functools
import itertools
import math
import os
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from balancer import vetoes
from balancer.candidates import LOCKED
from balancer.decay import DecayChoice
from balancer.events import Circumstances, ProcessSample
from balancer.reasons import NotMoved
from balancer.runs import is_held_for_system_time
from balancer.subtrees import MEMBERS_MAX, UNPROVEN_CPU_S, ActiveProcess, Forest, OpenChannels
from balancer.vetoes import NodeMoment
from migrated.core.errors import ProcessGone
from migrated.core.hints import Hints
from migrated.core.refusals import listed
from migrated.probe.status import layout_of, read_facts, swapped_bytes
from omdiscd.admin.interfaces import GuestHere, MigrationControl
from omdiscd.admin.service import AdminService
from omdiscd.balancing import surveys
from omdiscd.balancing.automatic import (
    NO_LISTS,
    OWN,
    PART_OF_OPENMOSIX,
    Selection,
    is_part_of_openmosix,
    remedy_for,
)
from omdiscd.balancing.failed_moves import FailedMoves
from omdiscd.balancing.guest_groups import guest_group
from omdiscd.balancing.programs import DesktopClients, exemption
from omdiscd.balancing.sampling.channels import ChannelWatch
from omdiscd.balancing.sampling.local_calls import LocalCalls
from omdiscd.balancing.sampling.pool_queues import PoolQueues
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
from omprotocol.reason import NO_REASON

REFUSED_FOR_S = 30.0
ARRIVING_S = 5.0
ACTIVE = 0.02
"""A process that has lately wanted less of a processor has no say in the division into subtrees."""
LINKED_AFTER_S = 0.3
"""The channels of a younger process are read only if it may be moved: most such processes soon end."""
PAUSED_BYTES = 16 << 20
"""A smaller process is not surveyed early for want of memory."""
CHILD_OF_GUEST = NotMoved.CHILD_OF_GUEST()


class _Member(NamedTuple):
    """What one tick has read of a process."""

    entry: Seen
    sample: ProcessSample
    names: set[str]
    arguments: list[bytes]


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
        self._surveys = surveys.Surveys(migration)
        self._channels = ChannelWatch(self._surveys.reader)
        self._pool_queues = PoolQueues(self._surveys.reader)
        self._in_the_kernel: set[tuple[int, int]] = set()
        self.forest = Forest({}, {})
        """The processes at the last sample."""
        self.failed_moves = FailedMoves(REFUSED_FOR_S)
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
        self.failed_moves.note(pid, _program(pid), reason, code, now, is_guest=self.is_guest(pid))

    def is_guest(self, pid: int) -> bool:
        """True for a process of another node."""
        return pid in self._guests

    def launchers(self, root: int) -> tuple[int, ...]:
        """The members of a subtree whose later children must not start away.  A script is one even while it is busy."""
        is_script = profile_of(self._sampler.command_of(root)).is_shell
        members = self.forest.members(root)[:MEMBERS_MAX]
        return tuple(pid for pid in members if (is_script and pid == root) or self.forest.is_launcher(pid))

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
        is_too_short: vetoes.IsTooShort | None = None,
        *,
        is_running_out: bool = False,
        largest_share: float = math.inf,
    ) -> list[ProcessSample]:
        """One sample for each busy process and each idle member of its subtree, guests under their PID on this machine.

        `is_too_short` (see `balancer.runs.Runs`) names the new processes that are not worth a survey.  While memory
        `is_running_out`, every job that is large enough to be paused gets one.  For `largest_share` see `Forest`.
        """
        self.failed_moves.forget_changed(_program)
        self._surveys.begin_tick(now)
        self._in_the_kernel.clear()
        away = {pid for entry in self._migration.away() for pid in entry.tree}
        uptime = uptime_s()
        seen = [entry for entry in self._sampler.sweep(now, self._held) if entry.pid not in away]

        @functools.cache
        def member(pid: int) -> _Member:
            return self._member(self._sampler.processes[pid], uptime, own_node, members)

        def must_stay(pid: int) -> bool:
            return pid in away or bool(member(pid).sample.exempt) or member(pid).sample.locked

        busy = {entry.pid: member(entry.pid).sample for entry in seen}
        young = (one for one in busy.values() if one.program and one.age_s < LINKED_AFTER_S)
        lasting = {one.pid for one in young if not (is_too_short and is_too_short(one, now))}
        forest = self.forest = self._forest(busy, lasting, away, uptime, now)
        own = forest.subtrees(must_stay, largest_share, self._surveys.refused())
        subtrees = [pids for root, pids in own.items() if self._guest_above(root) is None]
        subtrees += [forest.members(pid) for pid in self._guests if pid in self._sampler.processes]
        samples, moment = dict(busy), NodeMoment(now, is_too_short, self.are_jobs_starting())
        for sample in busy.values():
            sample.is_streaming = forest.is_streaming(sample.pid)
        for pids in subtrees:
            if not busy.keys().isdisjoint(pids):
                subtree = [member(pid) for pid in pids]
                self._judge(subtree, moment, is_running_out=is_running_out)
                self._join(subtree)
                samples |= {one.entry.pid: one.sample for one in subtree}
        for pid in busy.keys() - itertools.chain(*subtrees):
            if busy[pid].locked:
                busy[pid].vetoes = (LOCKED,)
            elif not busy[pid].exempt:
                assistants = forest.members(pid)[1:MEMBERS_MAX] if forest.does_most_work(pid) else []
                busy[pid].vetoes = (_why_in_no_subtree(member(one).sample for one in assistants if one not in away),)
        self._local_calls.keep_only(self._in_the_kernel)
        self._pool_tasks.keep_only(busy)
        for pid, size in self._pool_tasks.pool_sizes().items():
            busy[pid].pool_workers = size
        pools = self._pool_tasks.wide_pools(self._sampler.processes)
        for main, queued in self._pool_queues.look(pools, now).items():
            # Until all workers have taken a further task, the queue seems to last longer than it will.
            for worker in (busy[one.pid] for one in pools[main]):
                worker.queued = queued if worker.pool_workers == len(pools[main]) else None
        self._add_asked(found := list(samples.values()))
        return found

    def _member(self, entry: Seen, uptime: float, own_node: int, members: Collection[int]) -> _Member:
        guest = self._guest_above(entry.pid)
        is_below_guest = guest is not None and guest.pid != entry.pid
        names = set() if is_below_guest else program_names(entry.pid, entry.command)
        exempt = "" if is_below_guest else self._exempt(entry, names)
        sample = self._sample(entry, guest, exempt, uptime, own_node, members)
        if guest is not None or not names or exempt or sample.yields:
            return _Member(entry, sample, names, [])
        arguments = arguments_of(entry.pid)
        spawner = spawner_arguments(entry.pid, arguments)
        sample.program = program_key(entry.uid, entry.command, names, arguments, spawner)
        sample.arguments = arguments_key(arguments)
        sample.recent_tasks = None if sample.is_idle else self._pool_tasks.recent(entry)
        sample.avoided = self.avoided((entry.pid, entry.start_ticks))
        if self.portable_only and is_portable_process(entry.pid):
            sample.also_allowed = self.portable_only
        if not sample.is_idle and is_held_for_system_time(sample):
            self._in_the_kernel.add((entry.pid, entry.start_ticks))
            local_s = entry.system_s * self._local_calls.share(entry.pid, entry.start_ticks, sample.program)
            sample.uncounted_s = max(0.0, sample.uncounted_s - local_s)
        return _Member(entry, sample, names, arguments)

    def _lineage(self, pid: int) -> Iterator[Seen]:
        """The process and its nearest ancestors."""
        for _ in range(MEMBERS_MAX):
            if (entry := self._sampler.processes.get(pid)) is None:
                return
            yield entry
            pid = entry.parent

    def _guest_above(self, pid: int) -> GuestHere | None:
        """The guest that the process is, or descends from."""
        guests = self._guests
        return next((guests[one.pid] for one in self._lineage(pid) if one.pid in guests), None) if guests else None

    def _forest(
        self, busy: Mapping[int, ProcessSample], lasting: set[int], away: set[int], uptime: float, now: float
    ) -> Forest:
        everyone = self._sampler.processes
        no_jobs = away | {pid for pid, sample in busy.items() if sample.exempt or sample.yields}
        lately = (one for one in everyone.values() if one.pid in busy or one.demand >= ACTIVE)
        jobs = [one for one in lately if one.pid not in no_jobs and one.command not in OWN]
        linkable = [one for one in jobs if one.pid in lasting or age_s(one, uptime) >= LINKED_AFTER_S]
        channels = self._channels.of(linkable, uptime, now)
        # A parent that only waits may have made the memory that its child uses.
        sharing = {everyone[pid].parent for pid, found in channels.items() if found.memory} & everyone.keys()
        # The other stages of a new pipeline may be waiting for their first data, or for room in the pipe.
        piped = (everyone[pid] for pid, found in channels.items() if found.writes or found.standard_input)
        starting = {(one.parent, one.group) for one in piped if one.cpu_s < UNPROVEN_CPU_S}
        stages = {pid for pid, one in everyone.items() if (one.parent, one.group) in starting}
        waiting = [everyone[pid] for pid in (sharing | stages) - channels.keys() - no_jobs]
        channels |= self._channels.of(waiting, uptime, now)
        active = {
            one.pid: ActiveProcess(
                max(1.0, one.demand) if one.pid in self._held else one.demand,
                one.cpu_s,
                one.traffic.calls,
                one.traffic.size_bytes,
                channels.get(one.pid, OpenChannels()),
                one.pid in busy and busy[one.pid].recent_tasks is not None,
            )
            for one in (*jobs, *waiting)
        }
        return Forest({pid: one.parent for pid, one in everyone.items()}, active)

    def _judge(self, subtree: list[_Member], moment: NodeMoment, *, is_running_out: bool) -> None:
        """Give all members the reasons against the subtree's move: the balancer's first veto, or else the survey's."""
        entries, samples = [one.entry for one in subtree], [one.sample for one in subtree]
        main = subtree[vetoes.index_of_main(samples)]
        for one in subtree:
            one.sample.circumstances = self._circumstances(one, moment, is_main=one is main, is_root=one is subtree[0])
        is_own = bool(main.sample.program)
        is_at_risk = is_running_out and is_own and any(entry.rss_bytes >= PAUSED_BYTES for entry in entries)
        wait = next(vetoes.vetoes_of(samples, moment, is_at_risk=is_at_risk), "")
        refusals: tuple[str, ...] = ()
        exempt = ""
        if not self.is_guest(entries[0].pid) and (is_at_risk or not wait):
            refusals, servers, *_ = self._surveys.of(entries, is_urgent=is_at_risk)
            clients = (one for one in subtree if servers.get(one.entry.pid))
            exempt = max((self._exempt(one.entry, one.names, servers[one.entry.pid]) for one in clients), default="")
        is_compiler = not (wait or refusals) and self._is_placeable_compiler(main.entry, main.sample)
        has_consent = not (wait or refusals) and is_own and is_wide(main.entry.pid)
        for sample in samples:
            sample.vetoes, sample.exempt = (wait,) if wait else refusals, sample.exempt or exempt
            sample.is_freezable = is_at_risk and not (refusals or exempt)
            sample.is_placeable_compiler, sample.is_wide = is_compiler, has_consent

    def _circumstances(self, member: _Member, moment: NodeMoment, *, is_main: bool, is_root: bool) -> Circumstances:
        entry, sample, names, arguments = member
        is_starting = is_main and vetoes.may_be_starting(sample, moment)
        is_placed = is_starting and self._is_of_placed_program(entry, sample)
        imports = is_starting and any(profile_of(name).imports_modules for name in names)
        return Circumstances(
            failed_move=self.failed_moves.veto(entry.pid, moment.now),
            recall=self._recalls.rest(entry.pid, entry.start_ticks, moment.now, sample.program),
            renews_shared_memory=self._channels.is_renewing_memory(entry),
            lacks_semaphores=is_starting and is_worker_without_semaphores(entry.pid, arguments),
            module_reads=entry.traffic.last_reads if imports else 0,
            is_unproven_stage=is_root and self.forest.is_unproven_stage(entry.pid),
            is_of_placed_program=is_placed and bool(sample.program),
            is_placed_guest=is_placed and not sample.program,
        )

    def _join(self, subtree: list[_Member]) -> None:
        """Note in the samples what belongs together."""
        pids = [one.entry.pid for one in subtree]
        for entry, sample, *_ in subtree:
            sample.readers = self.forest.readers(entry.pid, pids)
            sample.piped_bytes = self.forest.piped_bytes(entry.pid, pids)
            if sample.is_idle:  # its end says nothing about the runs of its program
                sample.program = ""
            if entry.pid != pids[0]:
                sample.root, sample.inherited_bytes = pids[0], entry.inherited_bytes

    def _add_asked(self, samples: list[ProcessSample]) -> None:
        """Give each process its share of what its Slurm job has asked for.  A guest's home has worked that out."""
        busy = slurm_tasks_of(sample.pid for sample in samples if sample.program)
        shares = shares_of(busy | slurm_tasks_of(entry.pid for entry in self._migration.away())) if busy else {}
        for sample in samples:
            if (guest := self._guests.get(sample.pid)) is not None:
                sample.asked_cpus, sample.asked_bytes = guest.hints.asked_cpus, guest.hints.asked_bytes
            elif sample.pid in shares:
                sample.asked_cpus, sample.asked_bytes = shares[sample.pid]

    def obstacles(self, pid: int, now: float, reasons: Sequence[str] | None = None) -> tuple[list[str], str]:
        """Return the reasons that keep the balancer from moving this process now, and advice for its user.

        `reasons`: the result of its survey, if the caller could wait for that.
        """
        guests = self._migration.guests()  # also those that have come since the last tick
        guest = next((one for one in guests if one.pid == pid), None)
        if guest is None and guest_group(pid) is not None:
            return [CHILD_OF_GUEST], ""
        if guest is None and reasons is None:
            reasons = self._surveys.reasons_if_quick(pid, now)
        surveyed = listed(reasons) if guest is None and reasons else NO_REASON
        rules = self._rules(pid) if guest is None else _rules_from_hints(guest.hints)
        sample = ProcessSample(pid, 0, 0.0, 0.0, 0.0, locked=rules is not None and rules.lock)
        recall, cure = "", surveyed.advice
        if guest is None and (entry := Sampler().look_at(pid, now)) is not None:
            sample.exempt = self._exempt(entry, program_names(pid, entry.command), DesktopClients().server_of(pid))
            recall = self._recalls.rest(pid, entry.start_ticks, now, program_of(pid))
            cure = cure or (sample.exempt and remedy_for(sample.exempt, entry.uid))
        sample.circumstances = Circumstances(self.failed_moves.veto(pid, now), recall)
        return vetoes.obstacles_of(sample, surveyed, NodeMoment(now)), cure

    def _is_placeable_compiler(self, entry: Seen, sample: ProcessSample) -> bool:
        return any(map(_runs_compiler, (entry.pid, entry.parent))) and self._is_of_placed_program(entry, sample)

    def _is_of_placed_program(self, entry: Seen, sample: ProcessSample) -> bool:
        if (guest := self._guest_above(entry.pid)) is not None:
            return guest.is_placed  # it would move by way of its home
        return bool(sample.program) and any(map(self.is_placeable, (entry.parent, entry.pid)))

    def _exempt(self, entry: Seen, names: set[str], server: str = "") -> str:
        if entry.pid in self._guests:
            return PART_OF_OPENMOSIX if is_part_of_openmosix(entry, names) else ""
        lists = self._lists.for_job(has_consent=(rules := self._rules(entry.pid)) is not None and rules.consent)
        return exemption(entry, names, server, lists)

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
            rss_bytes=self._held.get(entry.pid, float(entry.rss_bytes)) + swapped_bytes(entry.pid),
            age_s=age_s(entry, uptime),
            io_calls=entry.traffic.calls,
            io_bytes=entry.traffic.size_bytes,
            exempt=exempt,
            locked=rules is not None and rules.lock,
            allowed=_allowed(rules, own_node, members),
            decay=_decay(rules),
            may_hold=guest is None,
            yields=guest is None and self._serves_a_move(entry, exempt, uptime),
            group=entry.group,
            uncounted_s=entry.uncounted_s,
            is_idle=not entry.busy and entry.pid not in self._held,
        )

    def _serves_a_move(self, entry: Seen, exempt: str, uptime: float) -> bool:
        """Whether the process is a helper, a tool that a helper has started, or a restored process whose lease still
        counts.  A helper takes its name only after its imports.  At idle priority a tool can take any time.
        """
        new = itertools.takewhile(
            lambda one: age_s(one, uptime) < ARRIVING_S or (one.has_idle_priority and not one.uid),
            self._lineage(entry.pid),
        )
        is_helper = entry.command in OWN or (exempt == PART_OF_OPENMOSIX and entry.parent == os.getpid())
        return is_helper or any(self._sampler.command_of(one.parent) in OWN for one in new)

    def _rules(self, pid: int) -> ProcessRules | None:
        try:
            return self._admin.processes.rules(pid)
        except MosixError:
            return None


def _why_in_no_subtree(assistants: Iterable[ProcessSample]) -> str:
    if found := next((one for one in assistants if one.exempt or one.locked), None):
        return NotMoved.CHILD_LEFT_ALONE(pid=found.pid, why=str(found.exempt or LOCKED))
    return NotMoved.WITH_CHILDREN()


def _runs_compiler(pid: int) -> bool:
    try:
        return profile_of(os.readlink(f"/proc/{pid}/exe")).is_driver
    except OSError:  # it has ended
        return False


def _program(pid: int) -> Hashable | None:
    """A key that changes on exec or PID reuse; None if the process has exited."""
    try:
        return read_facts(pid).start_ticks, layout_of(pid)
    except ProcessGone:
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
