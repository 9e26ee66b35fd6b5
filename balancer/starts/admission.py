"""Decides when a caught program starts, so that home never takes on more than it can serve.

Any program may wait briefly for a link that is being opened.  A compiler also waits while the cluster is full or home
is busy with other starts, as long as its build has a job running on a host.  So a larger `-j` only makes the queue
longer.  Other programs are not queued, because they may depend on each other.

The compiler with the largest source starts first, so that a build does not end with one long job and idle nodes.  For
the same reason each compiler has a processor to itself, unless the latest jobs of its build were short.  Then a
processor gets two compilers, so that it has work while one of them starts or waits for files.
"""

from collections import Counter
from collections.abc import Container, Hashable, Iterable, Iterator
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

import msgspec

from balancer.starts.slots import NodeSize, Slots, slowness_of
from omprotocol.bounded_dict import BoundedDict

HOME: Final = 0
"""The `node` of a program that starts at home."""
STARTS_MAX: Final = 8
"""A compiler waits while this many starts for each placer are under way.  So busier helpers get fewer starts."""
STARTS_PER_HOST_MAX: Final = 2
"""So that a host that does not answer cannot take up STARTS_MAX."""
STARTS_WHILE_LINKING_MAX: Final = STARTS_MAX // 2
"""With this many under way, home is what limits a build.  A further link would only cost it more time."""
CPUS_PER_PLACER, PLACERS_MAX = 4, 8
"""A placer has one thread.  With its file servers and the jobs' parents it can keep about so many processors busy."""
COUNTED_S: Final = 10.0
"""For how long a placed job counts as load on its host.  After that the gossip knows better: the job may sleep."""
SHORT_JOB_S: Final = 2.0
"""The CPU time below which a compiler's start and its waits for files leave a processor noticeably idle."""
_WEIGHT_OF_A_JOB: Final = 0.25
_BUILDS_MAX: Final = 64


class HostLinks(Protocol):
    """The links that a program could use."""

    def open_nodes(self) -> Container[int]:
        """The hosts that can start it now."""

    def open_some(self, nodes: list[int], now: float) -> bool:
        """Have links to the first of `nodes` opened.  Returns whether one of them is being opened."""


class StartTicket(msgspec.Struct, eq=False):
    """One program, from its exec to its end.

    `build`: equal for the compilers of one build; None for any other program.  `allowed`: its possible hosts; None for
    all.  `ordered_node`: the host that its user has asked for.  `parent`: its PID, or 0.
    `node` is set by `Admission.admit`.
    """

    since: float = 0.0
    need_bytes: int = 0
    build: Hashable | None = None
    allowed: Container[int] | None = None
    ordered_node: int = HOME
    parent: int = 0
    node: int = HOME
    began: float = 0.0
    had_no_link: bool = False
    """It starts at home although a host would be better."""
    source_bytes: int = 0
    """The size of what a compiler translates, which stands for its duration; 0 if unknown."""
    barred: Container[int] = ()
    """The hosts that are too slow for it."""
    planned_node: int | None = None
    """For the worker of a pool; see `PoolPlans`."""


class _Waiting(NamedTuple):
    links: HostLinks
    place: int
    """How many have come before it."""


class _Queue:
    """`tickets` is in the order of their execs."""

    def __init__(self) -> None:
        self.tickets: dict[StartTicket, _Waiting] = {}
        self.admitted_at = 0.0
        self._added = self._longest = 0

    def add(self, ticket: StartTicket, links: HostLinks) -> None:
        self.tickets[ticket] = _Waiting(links, self._added)
        self._added += 1
        self._longest = max(self._longest, len(self.tickets))

    @property
    def oldest(self) -> StartTicket:
        return next(iter(self.tickets))

    @property
    def first(self) -> StartTicket:
        """The largest, unless the oldest has lost as many places as the queue has ever been long.

        So no wait is much more than twice that in the order of the execs.  A limit in seconds would suit either short
        jobs or long ones.
        """
        lost_places = self._added - len(self.tickets) - self.tickets[self.oldest].place
        return self.oldest if lost_places >= self._longest else max(self.tickets, key=attrgetter("source_bytes"))


class Admission:
    """The programs that wait for a node, and those that are on a host.  It keeps the counts of `slots`."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._queues: dict[Hashable, _Queue] = {}
        """By build, or else by parent.  An ordered program has a queue of its own."""
        self._starting: set[StartTicket] = set()
        self._counted: dict[StartTicket, None] = {}
        """The oldest comes first."""
        self._away: set[StartTicket] = set()
        self._away_by_node: Counter[int] = Counter()
        self._counted_by_build: Counter[Hashable] = Counter()
        self._mean_cpu_s: BoundedDict[Hashable, float] = BoundedDict(_BUILDS_MAX)
        """By build: a moving average over its jobs that have ended on hosts."""

    def is_running(self, build: Hashable | None) -> bool:
        """Whether a build has a job on a host that is too young to be taken for asleep."""
        return build is not None and build in self._counted_by_build

    def has_others(self, ticket: StartTicket) -> bool:
        """Whether further jobs of an admitted compiler's build wait or are on hosts."""
        return ticket.build is not None and (ticket.build in self._queues or self._counted_by_build[ticket.build] > 1)

    def add(self, ticket: StartTicket, links: HostLinks) -> None:
        """Queue a program.  Call `admit` next."""
        self._queues.setdefault(_key(ticket), _Queue()).add(ticket, links)

    def withdraw(self, ticket: StartTicket) -> None:
        """Take a program out of its queue, if it is there."""
        if (queue := self._queues.get(_key(ticket))) is not None:
            queue.tickets.pop(ticket, None)
            if not queue.tickets:
                del self._queues[_key(ticket)]

    def admit(self, now: float, link_wait_s: float) -> Iterator[StartTicket]:
        """The programs that start now.  The caller adds each that stays at home to `home_load` before it goes on.

        The build with the fewest jobs on hosts is served first.
        """
        keys = list(self._queues)
        while keys:
            key = min(keys, key=lambda one: (self._counted_by_build[one], self._queues[one].admitted_at))
            queue = self._queues[key]
            ticket, since = queue.first, queue.oldest.since
            links = queue.tickets[ticket].links
            # The jobs of a queue give up on a link one by one, or home would get them all.
            is_steered = self.is_running(ticket.build) or ticket.planned_node is not None
            waits_since = since if is_steered else max(since, queue.admitted_at)
            node = self._choose(ticket, links, now, may_await_link=now < waits_since + link_wait_s)
            if node is None and self._slots.has_idle_cpu_at_home and not (ticket.ordered_node or ticket.planned_node):
                node = HOME  # a slow processor is better than a wait
            if node is None:
                keys.remove(key)
                continue
            del queue.tickets[ticket]
            queue.admitted_at, ticket.node = now, node
            if not queue.tickets:
                del self._queues[key]
                keys.remove(key)
            if node != HOME:
                self.begin(ticket, now)
            yield ticket

    def _choose(self, ticket: StartTicket, links: HostLinks, now: float, *, may_await_link: bool) -> int | None:
        """The node on which the program starts now, or None if it waits."""
        slots, is_patient = self._slots, self.is_running(ticket.build)
        starts = len(self._starting) // placers_for(slots.home.cpus)
        if is_patient and starts >= STARTS_MAX and not slots.has_room_at_home:
            return None
        better = self._hosts_for(ticket, now)
        linked = links.open_nodes()
        per_cpu = 2 if self._mean_cpu_s.get(ticket.build, SHORT_JOB_S) < SHORT_JOB_S else 1
        node = next((one for one in better if one in linked and (not is_patient or self._has_slot(one, per_cpu))), HOME)
        closed = [one for one in (better[: better.index(node)] if node else better) if one not in linked]
        expects_link = False
        if closed and not (node and slots.has_room_on(node)):
            is_home_busy = is_patient and starts >= STARTS_WHILE_LINKING_MAX
            expects_link = is_home_busy or links.open_some(closed, now)
            if expects_link and may_await_link and not is_home_busy:
                return None
        if node:
            return node
        has_prospect = expects_link or len(closed) < len(better)
        if is_patient and (has_prospect or _is_full(slots.home_load, slots.home.cpus, per_cpu)):
            return None
        ticket.had_no_link = bool(better)
        return HOME

    def _hosts_for(self, ticket: StartTicket, now: float) -> list[int]:
        if ticket.ordered_node:
            return [ticket.ordered_node]
        if (node := ticket.planned_node) is None:
            return self._slots.better_hosts(now, ticket.allowed, ticket.need_bytes, ticket.barred)
        hosts = self._slots.room_on_hosts(now, ticket.allowed, ticket.need_bytes)
        return [host.node for host, _ in hosts if host.node == node]

    def _has_slot(self, node: int, per_cpu: int) -> bool:
        """The lower count leaves out both the jobs of other homes and those that sleep."""
        jobs = min(self._away_by_node[node], self._slots.load_of(node))
        starts = sum(ticket.node == node for ticket in self._starting)
        return not _is_full(jobs, self._slots.cpus_of(node), per_cpu) and starts < STARTS_PER_HOST_MAX

    def begin(self, ticket: StartTicket, now: float) -> None:
        """Count a job on its `node`.  `admit` does that for those that it returns."""
        ticket.began = now
        self._starting.add(ticket)
        self._counted[ticket] = None
        self._away.add(ticket)
        self._away_by_node[ticket.node] += 1
        self._counted_by_build[ticket.build] += 1
        self._slots.count(ticket.node, 1, now)
        self._slots.reserve(ticket.node, ticket.need_bytes)

    def started(self, ticket: StartTicket) -> None:
        """The job runs on its host."""
        self._starting.discard(ticket)
        self._slots.succeeded(ticket.node)

    def note_cpu_time(self, ticket: StartTicket, cpu_s: float) -> None:
        """Take the CPU time of a job that has ended on its host."""
        if ticket.build is not None:
            mean_s = self._mean_cpu_s.get(ticket.build, cpu_s)
            self._mean_cpu_s[ticket.build] = mean_s + _WEIGHT_OF_A_JOB * (cpu_s - mean_s)

    def end(self, ticket: StartTicket, now: float) -> None:
        """The job has ended or is at home.  Does nothing if it is not on a host."""
        if ticket in self._away:
            self._away.remove(ticket)
            self._starting.discard(ticket)
            self._away_by_node[ticket.node] -= 1
            self._slots.reserve(ticket.node, -ticket.need_bytes)
            self._uncount(ticket, now)

    def offer(self, home: NodeSize, hosts: Iterable[NodeSize], now: float) -> None:
        """Take the latest gossip.  See `Slots.offer`."""
        counted_s = COUNTED_S * slowness_of(self._slots.home.cpus)
        while (oldest := next(iter(self._counted), None)) is not None and now - oldest.began > counted_s:
            self._uncount(oldest, now)
            self._slots.leave_to_gossip(oldest.node)
        self._slots.offer(home, hosts, now)

    def _uncount(self, ticket: StartTicket, now: float) -> None:
        if ticket in self._counted:
            del self._counted[ticket]
            self._counted_by_build -= Counter([ticket.build])
            self._slots.count(ticket.node, -1, now)


def placers_for(cpus: float) -> int:
    """How many placers share the hosts of one owner, on a home with that many processors."""
    return max(1, min(PLACERS_MAX, int(cpus // CPUS_PER_PLACER)))


def _is_full(load: float, cpus: float, per_cpu: int) -> bool:
    """The measured load of a busy compiler is a little less than 1."""
    return load + 0.5 > per_cpu * max(1.0, cpus)


def _key(ticket: StartTicket) -> Hashable:
    return (ticket.parent or ticket) if ticket.build is None else ticket.build
