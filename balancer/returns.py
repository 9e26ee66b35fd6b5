"""Follows the processes that this home node has sent away, and finds those that run slower there than they would here.

A process loses time away while it waits for calls that are served at home, and home spends CPU time on serving them.
Both are measured, so every kind of call counts, and the loss is remembered for the process's program. A process may
also just have less to do than before, so the loss is forgotten again if it is no faster after its return.

A subtree is judged as a whole, unless it was moved by hand or keeps forking. Its start is not judged: it loads
its libraries from home then, which says nothing about the rest of its run. The workers of a pool are also judged by
what they cost their siblings; see `balancer.pool_workers`.
"""

from balancer.core_state import CoreState
from balancer.events import AwaySample, BringHome, Command
from balancer.facts import ProcessFacts
from balancer.history import PastRun
from balancer.memory import fits
from balancer.pool_workers import PoolWorkers
from balancer.processes import TrackedProcess
from balancer.reasons import RanSlower
from balancer.speed import relative_speed

REPORT_S = 2.0  # a host's report of a process's CPU time may be this old
LEAST_WINDOW_S = 3.0
LONGEST_WINDOW_S = 30.0
START_CPU_S = 3.0  # a process is starting until it has used this much, or has been away for LONGEST_WINDOW_S
LOADING_BYTES_PER_S = 30e6  # a large process first waits for its mapped files, however long it has run at home
GROWTH = 1.05  # a placed worker is still loading its libraries if it has grown by this factor between two reports
ALIKE, ENDING_S = (
    0.15,
    2.5,
)  # runs whose ages differ by less than this part, and this time, are expected to end together
LEAST_LOSS = 0.25  # seconds lost per second of CPU time; less is within the error of the measurement
SLOWER = 0.9
COSTLY_WORKER_LOSS = 2.0  # assumed of a worker that costs its pool more than it computes
ASLEEP_SHARE, IDLE_SHIM_SHARE = 0.015, 0.03  # of a processor
PATIENCE_S = 15.0  # for so long, a slow process stays away until it has lost as much as its return would cost
TRIAL_S = 3.0  # time at home after which a returned process's speed is compared
FORGET_TRIAL_S = 120.0


class _Sent:
    """A process that is away. `first` began the current window at `since`; `last` was read at `read_at`."""

    __slots__ = (
        "born_at",
        "demand",
        "ends_by",
        "first",
        "group",
        "home_cpu_s",
        "is_placed",
        "last",
        "left_at",
        "node",
        "program",
        "read_at",
        "rss_bytes",
        "since",
    )

    def __init__(self, node: int, program: str, now: float) -> None:
        self.node, self.program = node, program
        self.is_placed, self.demand, self.group = True, 1.0, 0
        self.rss_bytes = self.home_cpu_s = self.ends_by = 0.0
        self.first: AwaySample | None = None
        self.last: AwaySample | None = None
        self.born_at = self.since = self.read_at = self.left_at = now

    def note_move(self, tracked: TrackedProcess, serving_s: float | None) -> None:
        """It has run at home first."""
        self.is_placed = False
        self.demand = min(1.0, tracked.demand)
        if (sample := tracked.sample) is not None:
            self.program, self.group, self.rss_bytes = sample.program, sample.group, sample.rss_bytes
        # On its host the counters of a process start at zero.
        self.first = None if serving_s is None else AwaySample(tracked.pid, self.node, serving_s=serving_s)
        self.last = self.first
        self.born_at, self.home_cpu_s = tracked.arrived_at - tracked.base_age_s, tracked.local_cpu_s


class _Trial:
    """A process that was ordered home, with its net CPU share away. `start`: (time, CPU time) at home."""

    __slots__ = ("ordered_at", "program", "share", "start")

    def __init__(self, program: str, share: float, now: float) -> None:
        self.program = program
        self.share = share
        self.ordered_at = now
        self.start: tuple[float, float] | None = None


def _has_paused(last: AwaySample, sample: AwaySample, gap_s: float) -> bool:
    """A pause (asleep, stopped or cut off) is no loss to calls.  A runtime's timers use a little CPU time meanwhile."""
    used_s, served_s = sample.cpu_s - last.cpu_s, sample.serving_s - last.serving_s
    is_asleep = used_s < ASLEEP_SHARE * gap_s and served_s < IDLE_SHIM_SHARE * gap_s
    return gap_s > REPORT_S and sample.cpu_s > 0 and (used_s <= 0 or is_asleep)


class Returns:
    """The processes that the balancer has sent away from their home. A component of `BalancerCore`."""

    def __init__(self, core: CoreState) -> None:
        self._core = core
        self._sent: dict[int, _Sent] = {}
        self._trials: dict[int, _Trial] = {}
        self._workers = PoolWorkers(core)

    def sent(
        self,
        tracked: TrackedProcess,
        node: int,
        serving_s: float | None,
        now: float,
        subtree: ProcessFacts | None = None,
    ) -> None:
        """Follow a process that has left for `node`, or the `subtree` whose main process it is.

        `serving_s`: the CPU time of its home shim so far, if known.
        """
        sent = self._sent[(subtree or tracked).pid] = _Sent(node, "", now)
        sent.note_move(tracked, serving_s)
        if subtree is not None and subtree.descendants:
            sent.demand, sent.rss_bytes = min(1.0, subtree.demand), subtree.rss_bytes

    def placed(self, pid: int, node: int, program: str, now: float) -> None:
        """Follow the worker of a pool that has started on `node`."""
        self._sent[pid] = _Sent(node, program, now)

    def ended(self, pid: int, now: float) -> bool:
        """If a process that was sent away has exited, take it off its host's load and return True."""
        sent = self._sent.pop(pid, None)
        if sent is not None:
            self._core.peers.relieve(sent.node, sent.demand, self._core.gossip, now)
            self._record_run(sent, now)
        return sent is not None

    def _record_run(self, sent: _Sent, now: float) -> None:
        """Its siblings at home may end soon too.  The reports are too rare to tell the length of a short run."""
        core, host = self._core, self._core.gossip.table.get(sent.node)
        if host is None or not sent.program or sent.last is None or sent.last.cpu_s < START_CPU_S:
            return
        away_s = sent.last.cpu_s + sent.demand * min(REPORT_S, now - sent.read_at + REPORT_S / 2)
        cpu_s = sent.home_cpu_s * relative_speed(core.settings.speed) + away_s * relative_speed(host[0].speed)
        core.history.add(sent.program, PastRun(cpu_s, True, sent.group), None)

    def ended_at_home(self, tracked: TrackedProcess, now: float) -> None:
        """Expect the runs of the same program that began at the same time to end soon too."""
        margin_s = min(ALIKE * (now - tracked.arrived_at), ENDING_S)
        for sent in self._sent.values():
            is_alike = tracked.sample is not None and sent.program and sent.program == tracked.sample.program
            if is_alike and abs(sent.born_at - tracked.arrived_at) < margin_s:
                sent.ends_by = now + margin_s

    def are_ending(self, node: int, now: float) -> bool:
        """Whether all that was sent to `node` is expected to end before a move home would have paid."""
        return now < min((sent.ends_by for sent in self._sent.values() if sent.node == node), default=now)

    def observe(self, away: tuple[AwaySample, ...], now: float) -> list[Command]:
        """Take a tick's samples, and order home the workers that slow their pool down.

        If there are none, order home at most one other process, so that the next is judged by the new load.
        """
        if self._trials:
            self._follow_trials(now)
        orders = self._bring_costly_workers(away, now)
        before, self._sent = self._sent, {}
        for sample in away:
            if (sent := before.get(sample.pid)) is None:
                continue
            if not orders and (order := self._judge(sent, sample, now)):
                orders.append(order)
            else:
                self._sent[sample.pid] = sent
        return orders

    def _bring_costly_workers(self, away: tuple[AwaySample, ...], now: float) -> list[Command]:
        reasons = self._workers.too_costly(away, now)
        programs = {self._blamed_program(self._sent[pid]) for pid in reasons.keys() & self._sent.keys()}
        for pid in self._workers.held_up & self._sent.keys():
            if self._sent[pid].program in programs:
                reasons[pid] = RanSlower.SLOWER_BY_LOCKS(node=self._sent[pid].node)
        orders: list[Command] = []
        size_bytes = 0.0
        for sample in away:
            if sample.pid in reasons and (sent := self._sent.get(sample.pid)) is not None:
                size_bytes += max(sent.rss_bytes, sample.rss_bytes)
                if self._may_return(size_bytes):
                    del self._sent[sample.pid]
                    orders.append(BringHome(sample.pid, reasons[sample.pid], self._blamed_program(sent)))
                    if sent.program and not self._blamed_program(sent):
                        self._note_loss(sent, COSTLY_WORKER_LOSS, now)
        return orders

    def _blamed_program(self, sent: _Sent) -> str:
        """Behind a slow link, a costly worker says little about its siblings on other hosts."""
        return "" if self._core.peers.links.of(sent.node).is_slow else sent.program

    def _note_loss(self, sent: _Sent, loss: float, now: float) -> None:
        """The history holds the loss over a LAN, so the link's part counts only against such links."""
        link = self._core.peers.links.of(sent.node)
        self._core.history.measured(sent.program, loss / link.slowness, now)

    def _judge(self, sent: _Sent, sample: AwaySample, now: float) -> BringHome | None:
        first, last, read_at = sent.first, sent.last, now - sample.age_s
        if not sample.is_known:
            return None
        last_read_at, sent.last, sent.read_at = sent.read_at, sample, read_at
        has_new_child = sample.has_children and not (last is not None and sample.descendants <= last.descendants)
        if sample.node != sent.node or has_new_child:
            sent.node, sent.first = sample.node, None
            return None
        window_s = read_at - sent.since
        has_paused = last is not None and _has_paused(last, sample, read_at - last_read_at)
        has_lost_task = last is not None and (sample.run_delay_s < last.run_delay_s or sample.cpu_s < last.cpu_s)
        by_link_s = self._core.peers.links.of(sent.node).added_s(0, sent.rss_bytes)
        loading_s = min(sent.rss_bytes / LOADING_BYTES_PER_S + by_link_s, LONGEST_WINDOW_S / 2)
        is_starting = sent.home_cpu_s + sample.cpu_s < START_CPU_S and read_at - sent.left_at < LONGEST_WINDOW_S
        is_starting |= sample.cpu_s < START_CPU_S and last_read_at + REPORT_S - sent.left_at < loading_s
        is_importing = sent.is_placed and last is not None and sample.rss_bytes > GROWTH * last.rss_bytes
        is_starting |= is_importing and read_at - sent.left_at < LONGEST_WINDOW_S
        if first is None or is_starting or has_paused or has_lost_task or window_s > LONGEST_WINDOW_S:
            sent.first, sent.since = sample, read_at
            return None
        if window_s < LEAST_WINDOW_S or last is None or sample.cpu_s <= max(last.cpu_s, first.cpu_s):
            return None
        # The reports may be closer together than the readings. The doubt counts in favour of staying.
        share = (sample.cpu_s - first.cpu_s) / (window_s - REPORT_S)
        demand = share + (sample.run_delay_s - first.run_delay_s) / (window_s - REPORT_S)
        serving = max(0.0, sample.serving_s - first.serving_s) / window_s
        loss = (max(0.0, sent.demand - demand) + serving) / share
        core = self._core
        if (host := core.gossip.table.get(sample.node)) is None:
            return None
        net = share * host[0].speed / core.settings.speed - serving
        at_home = sent.demand * min(1.0, core.settings.cpus / (core.load() + sent.demand))
        size_bytes = max(sent.rss_bytes, sample.rss_bytes)
        return_s = core.peers.costs.of(sent.node).seconds(size_bytes)
        is_cheaper_to_wait = window_s < PATIENCE_S and (at_home - net) * window_s < return_s
        if loss < LEAST_LOSS or net >= SLOWER * at_home or is_cheaper_to_wait or not self._may_return(size_bytes):
            return None
        self._trials[sample.pid] = _Trial(sent.program, net, now)
        self._note_loss(sent, loss, now)
        without_calls = (net + serving) * sent.demand / demand
        if demand > share and without_calls < SLOWER * at_home:
            return BringHome(sample.pid, RanSlower.SLOWER_BY_LOAD(node=sample.node))
        return BringHome(sample.pid, RanSlower.SLOWER_BY_CALLS(node=sample.node, loss_s=f"{loss:.1f}"))

    def _may_return(self, size_bytes: float) -> bool:
        """A process that waits while this node serves no calls is waiting for something else."""
        core = self._core
        is_serving = any(t.sample is not None and t.sample.yields for t in core.processes.tracked.values())
        is_open = core.policy.ushers and not core.settings.stay and not core.settings.draining
        is_short = any(t.held_until for t in core.processes.tracked.values())  # they wait for the memory that is free
        return is_serving and is_open and not is_short and fits(size_bytes, core.mem_free(), core.mem_total)

    def _follow_trials(self, now: float) -> None:
        for pid, trial in list(self._trials.items()):
            members = [one for one in self._core.processes.subtree(pid) if one.sample is not None]
            cpu_s = sum(one.local_cpu_s for one in members)
            if now - trial.ordered_at > FORGET_TRIAL_S:
                del self._trials[pid]
            elif not members:
                continue
            elif trial.start is None:
                trial.start = (now, cpu_s)
            elif (elapsed := now - trial.start[0]) >= TRIAL_S:
                del self._trials[pid]
                if trial.share >= SLOWER * (cpu_s - trial.start[1]) / elapsed:
                    self._core.history.measured(trial.program, 0.0, now)
