"""Learns which programs are worth starting on another node.

A program is tried once several of its runs compete for home's processors and have used some CPU time, and a
compiler at its first such run.  Its placed runs then tell whether it deserves that: one that is too short, is slow away
or cannot stay away rests for a while.  If only one host is slow, or a host behind a slow link, the program rests only
there.

All children of a placed job run on its host.  So a program that runs several busy processes at once starts at home,
where each of them can be placed.  So does a launcher, which mostly waits for a child that can be placed by itself: what
the launcher does, such as taking a lock, then cannot bring the child home.  A stage of a pipeline that passes much
data starts at home too, where the balancer can move the pipeline as a whole.

A rest doubles each time.  It ends when the program's file or script has changed, and is not stored.  Runs of a compiler
are of one kind if they have the same options -c, -S, -E, -f..., -m... and --..., and each kind rests by itself.  While
a compiler rests, its child, such as cc1, can be learned; otherwise the child counts for the compiler.
"""

from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Mapping
from typing import Final, Literal

import msgspec

from balancer.links import LinkSpeed
from balancer.reasons import StartsHere
from balancer.starts.rests import WINDOW, ProgramRest, Rests
from balancer.starts.slow_hosts import SlowHosts
from balancer.subtrees import UNPROVEN_CPU_S
from omprotocol.bounded_dict import BoundedDict
from omprotocol.known_programs import ProgramProfile, profile_of
from omprotocol.reason import Reason, reworded

PROGRAMS_MAX: Final = 64
RESTS_MAX: Final = 256
HOST_PAIRS_MAX: Final = 64
"""Of each table of `HostBars`, which has to fit into a message."""
SHORTEST_S: Final = 0.02
"""The mean CPU time, children included, below which a start elsewhere costs home about as much as it saves."""
SLOWEST: Final = 0.5
"""A program rests if its runs get less than this part of the CPU time per second that they would get at home."""
CRAWLING, CRAWLING_LOSS_S = 0.2, 0.5
"""Two runs are enough for that if they get less than this part, and have lost this much CPU time together."""
_JUDGED_AFTER: Final = 8  # runs
_RUNS_PER_RECALL: Final = 5
_MEASURED_S: Final = 0.2


class Executable(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A program: an ELF file, and a checksum that stands for an interpreter's script or a compiler's kind of run.

    `is_worker`: it stands for the `workers` of that program.
    """

    path: str
    variant: int = 0
    is_worker: bool = False

    @property
    def profile(self) -> ProgramProfile:
        """What is known about it."""
        return profile_of(self.path)

    @property
    def learned_as(self) -> Executable:
        """A compiler is learned for all kinds of run, but each kind is judged and rests by itself."""
        return Executable(self.path) if self.profile.has_compiler_arguments else self

    @property
    def workers(self) -> Executable:
        """Stands for the workers of this program's pools.  They are announced and not learned, but can rest."""
        return Executable(self.path, self.variant, is_worker=True)


class BusyJob(msgspec.Struct, frozen=True):
    """A process that wants a processor.  `parents_program` is None if it cannot be read.

    `launchers`: the programs of its nearest ancestors, as far as those have done little but wait for it.
    `is_streaming`: see `balancer.subtrees.Forest.is_streaming`.  `pipes`: those that make it a stage of a pipeline.
    """

    uid: int
    program: Executable
    cpu_s: float
    parent: int
    parents_program: Executable | None = None
    launchers: tuple[Executable, ...] = ()
    is_streaming: bool = False
    pipes: frozenset[str] = frozenset()


class PlacedRun(msgspec.Struct, frozen=True, array_like=True):
    """How one attempt to place a program has ended.  `home_cpu_s`: what it would have got at home in the same time."""

    uid: int
    program: Executable
    end: Literal["ended", "recalled", "refused"]
    why: str = ""
    cpu_s: float = 0.0
    home_cpu_s: float = 0.0
    cause: dict[str, object] = {}
    """`Reason.to_wire` of `why`."""
    node: int = 0
    has_slow_link: bool = False


class HostBars(msgspec.Struct, frozen=True):
    """Which hosts are too slow for which programs.

    Those with `slow_links` take only the programs that are `admitted` to them.  `resting`: user, program and host.
    """

    slow_links: frozenset[int] = frozenset()
    admitted: frozenset[tuple[Executable, int]] = frozenset()
    resting: frozenset[tuple[int, Executable, int]] = frozenset()

    def of_file(self, path: str) -> frozenset[int]:
        """The hosts that take no program of this ELF file."""
        return self.slow_links - {node for program, node in self.admitted if program.path == path}

    def of(self, uid: int, program: Executable) -> frozenset[int]:
        """The hosts that do not take this user's runs of the program."""
        closed = (node for node in self.slow_links if (program.learned_as, node) not in self.admitted)
        return frozenset(closed).union(key[2] for key in self.resting if key[:2] == (uid, program))


class Lifetimes:
    """The programs that are worth placing, and the rests of some.  `now` is in seconds on a monotonic clock."""

    def __init__(self, known: Iterable[Executable] = ()) -> None:
        self._programs: BoundedDict[Executable, None] = BoundedDict(PROGRAMS_MAX)
        self._rests: Rests[tuple[int, Executable], PlacedRun] = Rests(RESTS_MAX)
        self._host_rests: Rests[tuple[int, Executable, int], PlacedRun] = Rests(HOST_PAIRS_MAX)
        self._slow_hosts: SlowHosts[Executable] = SlowHosts()
        self._delivered = 1.0
        for program in known:
            if program.profile.can_be_learned:
                self._programs[program] = None

    @property
    def programs(self) -> list[Executable]:
        """Those that are worth placing; the one used last comes last."""
        return list(self._programs)

    def rest_of(self, uid: int, program: Executable, now: float) -> ProgramRest | None:
        """The rest that is in force, if any."""
        return self._rests.of((uid, program), now)

    def resting(self, now: float) -> list[tuple[int, Executable]]:
        """User and program of each rest in force, among the programs that are worth placing."""
        return [key for key in self._rests.in_force(now) if key[1].learned_as in self._programs]

    def bars(self, links: Mapping[int, LinkSpeed], now: float) -> HostBars:
        """The bars that are in force.  `links`: by host."""
        slow = {node: link for node, link in links.items() if link.is_slow}
        admitted = sorted(self._slow_hosts.admitted(slow, now))[:HOST_PAIRS_MAX]
        resting = frozenset(self._host_rests.in_force(now))
        return HostBars(frozenset(slow), frozenset(admitted), resting)

    def host_rest_of(self, run: PlacedRun, now: float) -> ProgramRest | None:
        """The rest that is in force for such runs on their host alone, if any."""
        return self._host_rests.of((run.uid, run.program, run.node), now)

    def observe(self, jobs: Iterable[BusyJob], now: float) -> list[Executable]:
        """Take the jobs of an overloaded node at one moment.  Returns the programs that are new."""
        jobs = list(jobs)
        children = Counter(job.parent for job in jobs)
        busy_ends = Counter(pipe for job in jobs for pipe in job.pipes)
        used: dict[tuple[int, Executable], list[float]] = defaultdict(list)
        for job in jobs:
            program, parent = job.program, job.parents_program
            if parent is not None and parent.profile.is_driver:
                program = program if self.rest_of(job.uid, parent, now) else parent
            elif parent is not None and children[job.parent] > 1:
                self._rests.prolong((job.uid, parent), StartsHere.PARALLEL(), now)
            if job.is_streaming and not program.profile.is_worth_placing:
                self._programs.pop(program, None)
                self._rests.prolong((job.uid, program), StartsHere.STREAMING(), now)
            if program.learned_as in self._programs and not self.rest_of(job.uid, program, now):
                for launcher in job.launchers:
                    if launcher in self._programs and launcher != program and not launcher.profile.is_driver:
                        self._rests.prolong((job.uid, launcher), StartsHere.LAUNCHER(), now)
            may_stream = job.cpu_s < UNPROVEN_CPU_S and any(busy_ends[pipe] > 1 for pipe in job.pipes)
            if program.profile.is_worth_placing or not may_stream:
                used[job.uid, program].append(job.cpu_s)
        new = []
        for (uid, program), times in used.items():
            self._slow_hosts.seen(program.learned_as, now)
            is_worth_it = program.profile.is_worth_placing or (len(times) > 1 and sum(times) >= 2 * SHORTEST_S)
            is_allowed = program.profile.can_be_learned and not self.rest_of(uid, program, now)
            if is_worth_it and is_allowed and program.learned_as not in self._programs:
                self._programs[program.learned_as] = None
                new.append(program.learned_as)
        return new

    def expect(self, programs: Iterable[Executable]) -> list[Executable]:
        """Take programs that a user is about to run.  Returns the new programs that are known to be worth placing."""
        new = [one for one in programs if one.profile.is_worth_placing and one not in self._programs]
        for program in new:
            self._programs[program] = None
        return new

    def note_change(self, uid: int, program: Executable, changed_at: float) -> None:
        """Forget a rest that began before the program's file or script was last changed."""
        self._rests.forget_older((uid, program), changed_at)

    def observe_delivery(self, cpu_s: float, delay_s: float, share: float) -> None:
        """Take the run time and run delay of home's jobs, each of which should get `share` of a processor.

        Virtual machines and containers may get less than they seem to have.  That is no fault of a placed program.
        """
        if cpu_s + delay_s >= _MEASURED_S:
            self._delivered = (self._delivered + min(1.0, cpu_s / (cpu_s + delay_s) / share)) / 2

    def note(self, run: PlacedRun, now: float) -> ProgramRest | None:
        """Take the result of a run.  Returns the rest on all hosts that it begins, if any."""
        key = run.uid, run.program
        is_learned = run.program.learned_as in self._programs
        if not (is_learned or run.program.is_worker) or self.rest_of(*key, now) is not None:
            return None
        if is_learned:
            self._programs[run.program.learned_as] = None
        run = msgspec.structs.replace(run, home_cpu_s=run.home_cpu_s * self._delivered)
        if why := _verdict(self._rests.add_run(key, run)):
            self._host_rests.forget_runs(lambda one: one[:2] == key)
            return self._rests.begin(key, why, now)
        self._rests.approve(key)
        if run.end == "ended" and is_learned:
            self._note_on_host(run, now)
        return None

    def _note_on_host(self, run: PlacedRun, now: float) -> None:
        self._slow_hosts.ran(run.program.learned_as, run.node, run.cpu_s, now)
        if self.host_rest_of(run, now) is not None:
            return
        key = run.uid, run.program, run.node
        if _are_slow(self._host_rests.add_run(key, run)):
            self._host_rests.begin(key, StartsHere.SLOW_RUNS(), now)
        else:
            self._host_rests.approve(key)


def _verdict(runs: list[PlacedRun]) -> str:
    """Why a program with these latest runs should rest on all hosts; empty if it should not."""
    last, ends = runs[-1], Counter(run.end for run in runs)
    if last.end == "recalled" and ends["recalled"] * _RUNS_PER_RECALL > ends["ended"]:
        return reworded(Reason.from_wire(last.cause), f"a run was brought home because {last.why}")
    if last.end == "refused" and ends["refused"] >= max(_JUDGED_AFTER, 3 * ends["ended"]):
        return reworded(Reason.from_wire(last.cause), f"its runs could not be placed because {last.why}")
    if last.program.is_worker:  # it may have waited for tasks, so the balancer judges its speed
        return ""
    cpu_s = sum(run.cpu_s for run in runs)
    if ends["ended"] >= _JUDGED_AFTER and cpu_s < SHORTEST_S * ends["ended"]:
        return StartsHere.BRIEF_RUNS(cpu_ms=round(1000 * cpu_s / ends["ended"]))
    return StartsHere.SLOW_RUNS() if _are_slow(runs, left_out=_hosts_to_blame(runs)) else ""


def _hosts_to_blame(runs: list[PlacedRun]) -> set[int]:
    """Those with slow links, and of several others the one on which the runs have lost most."""
    lost_s: dict[int, float] = defaultdict(float)
    for run in runs:
        if run.end == "ended" and not run.has_slow_link:
            lost_s[run.node] += run.home_cpu_s - run.cpu_s
    worst = {max(lost_s, key=lost_s.__getitem__)} if len(lost_s) > 1 else set()
    return worst | {run.node for run in runs if run.has_slow_link}


def _are_slow(runs: list[PlacedRun], left_out: Container[int] = ()) -> bool:
    """Whether these latest runs of a program, but for those on the hosts `left_out`, got much less than at home."""
    if is_compiler := runs[-1].program.profile.is_worth_placing:  # its first runs have filled the caches of the hosts
        runs = runs[WINDOW // 2 :] if len(runs) == WINDOW else []
    ended = [run for run in runs if run.end == "ended" and run.node not in left_out]
    cpu_s, home_cpu_s = sum(run.cpu_s for run in ended), sum(run.home_cpu_s for run in ended)
    if len(ended) < _JUDGED_AFTER:
        return not is_compiler and len(ended) > 1 and cpu_s < min(CRAWLING * home_cpu_s, home_cpu_s - CRAWLING_LOSS_S)
    return cpu_s < SLOWEST * home_cpu_s
