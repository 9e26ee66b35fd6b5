"""A model of one `make -j` on nodes of one processor, with the real `Admission`, `Slots` and `Lifetimes`.

Home's helpers share its processor equally, and its own jobs get the rest.  The placer does one thing at a time, and so
does the file server of each host.  The costs are those of `bench.counts`, in seconds.
"""

import random
from collections import Counter, deque
from collections.abc import Callable
from functools import partial

from balancer.links import LAN, LinkSpeed
from balancer.starts.admission import HOME, Admission, StartTicket
from balancer.starts.lifetimes import BusyJob, Executable, Lifetimes, PlacedRun
from balancer.starts.slots import NodeSize, Slots

START_S, END_S, WARM_FILES_S, COLD_FILES_S, LINK_S = 0.008, 0.004, 0.01, 0.1, 0.08
LINK_WAIT_S, DEADLINE_S, OPENING_MAX = 0.35, 0.95, 4
STEP_S, STEPS_PER_GOSSIP = 0.005, 200
PLACER = 0
GCC = Executable("/usr/bin/gcc")
COLD_FILES, WARM_FILES = (700, 40e6), (150, 100e3)
"""The round trips and bytes of a compiler's first run on a host, and of each later run."""


class Build:
    """`seconds` is its duration.  Without `is_queued` its jobs are treated as those of any other program.

    `slow_link` is that of the last node.  Without `is_measured`, home does not know of it.
    """

    def __init__(
        self,
        nodes: int,
        width: int,
        files: int,
        job_s: float,
        *,
        is_queued: bool = True,
        slow_link: LinkSpeed = LAN,
        is_measured: bool = True,
    ) -> None:
        draw = random.Random(1)
        self.files = deque(job_s * draw.uniform(0.3, 1.7) for _ in range(files))
        self.job_s, self.width, self.build = job_s, width, "make" if is_queued else None
        self.slots = Slots()
        self.admission = Admission(self.slots)
        self.lifetimes = Lifetimes([GCC])
        self.links = {node: slow_link if node == nodes else LAN for node in range(2, nodes + 1)}
        self.known_links = self.links if is_measured else dict.fromkeys(self.links, LAN)
        self.barred: frozenset[int] = frozenset()
        self.fetching: dict[StartTicket, float] = {}
        self.ended_on: Counter[int] = Counter()
        self.left_s: dict[StartTicket, float] = {}
        self.running: dict[int, list[StartTicket]] = {node: [] for node in (HOME, *range(2, nodes + 1))}
        self.helpers: dict[int, deque[list]] = {node: deque() for node in self.running}
        self.linked: set[int] = set()
        self.opening: set[int] = set()
        self.warm: set[int] = set()
        self.late_starts = self.most_at_home = steps = 0
        self.seconds, self.has_changed = 0.0, False
        while self.files or self.left_s:
            if steps % STEPS_PER_GOSSIP == 0:
                self.gossip()
            if self.has_changed or steps % 10 == 0:
                self.start_jobs()
            for ticket in [one for one, until_s in self.fetching.items() if until_s <= self.seconds]:
                del self.fetching[ticket]
                self.running[ticket.node].append(ticket)
            self.compute(self.serve())
            steps += 1
            self.seconds = steps * STEP_S

    def gossip(self) -> None:
        links = self.known_links
        hosts = [NodeSize(one, 1.0, 1.0, len(self.running[one]), has_slow_link=links[one].is_slow) for one in links]
        self.admission.offer(NodeSize(1, 1.0, 1.0), hosts, self.seconds)
        self.lifetimes.observe([BusyJob(0, GCC, 0.1, 1)], self.seconds)
        self.barred = self.lifetimes.bars(links, self.seconds).of(0, GCC)

    def open_nodes(self) -> set[int]:
        return self.linked

    def open_some(self, nodes: list[int], now: float) -> bool:
        for node in nodes:
            if len(self.opening) < OPENING_MAX and node not in self.opening:
                self.opening.add(node)
                self.ask(node, LINK_S, partial(self.has_linked, node))
        return not self.opening.isdisjoint(nodes)

    def has_linked(self, node: int) -> None:
        self.opening.remove(node)
        self.linked.add(node)

    def ask(self, helper: int, work_s: float, then: Callable[[], None]) -> None:
        self.helpers[helper].append([work_s, then])

    def start_jobs(self) -> None:
        self.has_changed = False
        while self.files and len(self.left_s) < self.width:
            self.left_s[ticket := StartTicket(self.seconds, build=self.build, barred=self.barred)] = (
                self.files.popleft()
            )
            self.admission.add(ticket, self)
        for ticket in self.admission.admit(self.seconds, LINK_WAIT_S):
            if ticket.node == HOME:
                self.run_at_home(ticket)
            else:
                self.ask(PLACER, START_S, partial(self.commit, ticket))

    def run_at_home(self, ticket: StartTicket) -> None:
        self.running[HOME].append(ticket)
        self.slots.home_load = len(self.running[HOME])
        self.most_at_home = max(self.most_at_home, len(self.running[HOME]))

    def commit(self, ticket: StartTicket) -> None:
        if self.seconds > ticket.began + DEADLINE_S:
            self.late_starts += 1
            self.admission.end(ticket, self.seconds)
            self.slots.failed(ticket.node, self.seconds)
            self.run_at_home(ticket)
            return
        self.admission.started(ticket)
        files_s = WARM_FILES_S if ticket.node in self.warm else COLD_FILES_S
        wait_s = self.links[ticket.node].added_s(*(WARM_FILES if ticket.node in self.warm else COLD_FILES))
        self.warm.add(ticket.node)
        self.ask(ticket.node, files_s, partial(self.fetch, ticket, wait_s))

    def fetch(self, ticket: StartTicket, wait_s: float) -> None:
        if wait_s:
            self.fetching[ticket] = self.seconds + wait_s
        else:
            self.running[ticket.node].append(ticket)

    def finish(self, ticket: StartTicket) -> None:
        del self.left_s[ticket]
        if ticket.node != HOME:
            self.admission.note_cpu_time(ticket, self.job_s)
            times = self.job_s, (self.seconds - ticket.began) * self.slots.share_at_home
            is_slow = self.known_links[ticket.node].is_slow
            self.lifetimes.note(PlacedRun(0, GCC, "ended", "", *times, {}, ticket.node, is_slow), self.seconds)
        self.ended_on[ticket.node] += 1
        self.admission.end(ticket, self.seconds)
        self.slots.home_load, self.has_changed = len(self.running[HOME]), True

    def serve(self) -> float:
        """Let the helpers work for one step, and return the time that they leave."""
        left_s = STEP_S
        while left_s > 1e-9 and (busy := [tasks for tasks in self.helpers.values() if tasks]):
            share_s = min(left_s / len(busy), *(tasks[0][0] for tasks in busy))
            left_s -= share_s * len(busy)
            for tasks in busy:
                tasks[0][0] -= share_s
                if tasks[0][0] <= 1e-9:
                    tasks.popleft()[1]()
                    self.has_changed = True
        return left_s

    def compute(self, at_home_s: float) -> None:
        for node, jobs in self.running.items():
            for ticket in jobs:
                self.left_s[ticket] -= (at_home_s if node == HOME else STEP_S) / len(jobs)
            for ticket in [one for one in jobs if self.left_s[one] <= 0]:
                jobs.remove(ticket)
                if node == HOME:
                    self.finish(ticket)
                else:
                    self.ask(PLACER, END_S, partial(self.finish, ticket))
