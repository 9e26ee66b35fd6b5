"""A pool that starts at once on a wide node spreads over the cluster within seconds."""

import statistics
from functools import partial

import msgspec

from balancer.events import AskLease, Command, GuestArrived, MoveEnded, StartMove
from balancer.simulate.batches import LOOK_S, START_S, Batch, BatchSimulation
from balancer.simulate.world import World
from omdiscd.balancing.budget import Budget
from omdiscd.balancing.surveys import MAX_SURVEYS, NOT_SURVEYED, REASONS_FOR_S

NODES, CPUS, HOME = 4, 16, 1
MOVE_S = 0.4
"""Assumed for a worker of Pool(64).  Of the CPU times of home's daemon below, that of a survey was measured."""
SAMPLE_S, SURVEY_S, DECISION_S, CALL_S = 0.0002, 0.008, 0.004, 0.004
STEP_S = 0.02


class WidePool(BatchSimulation):
    """Adds what limits a wide home: its daemon does one thing at a time, surveys few workers, and has a budget."""

    def __init__(self, seed: int) -> None:
        workers = NODES * CPUS
        self.lost_s = self._busy_until_s = 0.0
        self._budget = Budget()
        self._surveyed_s: dict[int, float] = {}
        world = World((1.0,) * NODES, cpus=(float(CPUS),) * NODES, memory=(64e9,) * NODES)
        super().__init__(world, Batch((1e6,) * workers, 12e6, workers, is_placeable=False), "ours", seed)
        self.at(START_S, self._add_lost_time)

    def workers_by_node(self) -> list[int]:
        return [sum(number > 0 for number in machine.jobs) for machine in self.machines.values()]

    def _add_lost_time(self) -> None:
        chores = [sum(number < 0 for number in machine.jobs) for machine in self.machines.values()]
        working = sum(min(count, max(0, CPUS - n)) for count, n in zip(self.workers_by_node(), chores, strict=True))
        self.lost_s += STEP_S * (1 - working / (NODES * CPUS))
        self.at(self.now + STEP_S, self._add_lost_time)

    def _occupy_daemon(self, cpu_s: float) -> None:
        self._busy_until_s = max(self._busy_until_s, self.now) + cpu_s

    def _look(self) -> None:
        core, free_at_s = self.cores[HOME], max(self._busy_until_s, self.now)
        started = len(self.machines[HOME].jobs) - len(core.processes.tracked)
        if core.wants_tick(started, self.now) and self._budget.allows(CPUS, self.now):
            self._tick(HOME)
            self._budget.spend(self._busy_until_s - free_at_s)
        self.at(self.now + LOOK_S, self._look)

    def _tick(self, node: int) -> None:
        if node == HOME:
            workers = [job for job in self.machines[HOME].jobs.values() if job.number > 0]
            due = [job for job in workers if self.now >= self._surveyed_s.get(job.number, -99) + REASONS_FOR_S]
            self._surveyed_s |= {job.number: self.now for job in due[:MAX_SURVEYS]}
            for job in workers:
                job.sample.vetoes = () if job.number in self._surveyed_s else (NOT_SURVEYED,)
            self._occupy_daemon(SAMPLE_S * len(workers) + SURVEY_S * len(due[:MAX_SURVEYS]) + DECISION_S)
        super()._tick(node)

    def _carry_out(self, node: int, command: Command) -> None:
        if node == HOME and isinstance(command, AskLease | StartMove):
            self._occupy_daemon(CALL_S + DECISION_S * isinstance(command, AskLease))
            self.at(self._busy_until_s, partial(super()._carry_out, node, command))
        else:
            super()._carry_out(node, command)

    def _move(self, source: int, command: StartMove) -> None:
        """The shims have priority, so a move takes as long on a crowded node.  It uses a CPU at each end."""
        job, machine, cpu_s = self.jobs[command.pid - 1], self.machines[source], MOVE_S * 2 / 3
        machine.advance(self.now)
        job.base_cpu_s += machine.share_sum - job.share_0
        left_s, job.node = machine.remove(job), 0
        self.moves += 1

        def land() -> None:
            job.sample = msgspec.structs.replace(job.sample, cpu_s=0.0, run_delay_s=0.0, program="", vetoes=())
            self._start(job, command.node, left_s)
            history = job.base_cpu_s, self.now - job.arrived_s, command.left
            self.feed(command.node, GuestArrived(job.number, HOME, source, command.ask_id, *history))
            self.feed(source, MoveEnded(job.number, command.node, True, job.rss_bytes, 0.7 * MOVE_S, cpu_s=cpu_s))

        for node in (source, command.node):
            self._chore(node, cpu_s * min(1.0, CPUS / (len(self.machines[node].jobs) + 1)), lambda: None)
        self.at(self.now + MOVE_S, land)


def test_a_pool_of_64_loses_little_time_while_it_spreads_over_four_nodes() -> None:
    runs = [WidePool(seed) for seed in range(3)]
    for run in runs:
        run.run(START_S + 12)
        assert (run.workers_by_node(), run.moves) == ([CPUS] * NODES, (NODES - 1) * CPUS)
    assert statistics.median(run.lost_s for run in runs) <= 2.5
