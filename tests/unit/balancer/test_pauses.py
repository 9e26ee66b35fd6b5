"""Jobs that grow faster than they can be moved are paused, and never all of them for good."""

import msgspec
import pytest

from balancer.events import (
    AskLease,
    Command,
    HoldEnded,
    HoldProcess,
    LeaseAnswered,
    MoveEnded,
    ProcessSample,
    ReleaseProcess,
    SettingsChanged,
    StartMove,
    StopPrecopy,
    Tick,
    VectorReceived,
)
from balancer.facts import DEFAULT_LIMITS
from balancer.memory import MB
from balancer.node import BalancerCore
from tests.unit.balancer.test_node import core, entry

TOTAL, BASE, FULL_SIZE = 1200 * MB, 150 * MB, 300 * MB
STEP_S = 0.05


class GrowingBatch:
    """Six jobs on a home with two CPUs.  Each grows to FULL_SIZE, and ends after `cpu_s`.  Hosts only count bytes."""

    def __init__(self, per_cpu_s: float, host_bytes: float, cpu_s: float = 3.0) -> None:
        self.core = core(cpus=2.0)
        self.per_cpu_s, self.cpu_s = per_cpu_s, cpu_s
        self.used_s = dict.fromkeys(range(10, 16), 0.0)
        self.free = {2: host_bytes, 3: host_bytes}
        self.paused: set[int] = set()
        self.moves: dict[int, tuple[float, StartMove]] = {}
        self.now = self.peak = 0.0
        self.left = 0

    def size(self, pid: int) -> float:
        return min(FULL_SIZE, self.used_s[pid] * self.per_cpu_s)

    def used(self) -> float:
        return BASE + sum(map(self.size, self.used_s))

    def step(self) -> None:
        """A move takes 5 s, in the first 0.2 s of which its job runs."""
        self.now, before = self.now + STEP_S, self.used()
        frozen = {pid for pid, (began, _) in self.moves.items() if self.now > began + 0.2}
        running = self.used_s.keys() - self.paused - frozen
        for pid in running:
            self.used_s[pid] += STEP_S * min(1.0, 2 / len(running))
        self.peak, growth = max(self.peak, self.used()), (self.used() - before) / STEP_S
        self.used_s = {pid: used for pid, used in self.used_s.items() if used < self.cpu_s or pid in self.moves}
        for pid, (began, move) in list(self.moves.items()):
            if self.now > began + 5:
                del self.moves[pid], self.used_s[pid]
                self.left += 1
                self.obey(self.core.handle(MoveEnded(pid, move.node, True, FULL_SIZE, 5.0), self.now))
        for node, free in self.free.items():
            heard = entry(node, round(self.now / STEP_S), mem_total=TOTAL, mem_free=free)
            self.core.handle(VectorReceived(node, ((heard, 0.0),)), self.now)
        shown = {pid: used for pid, used in self.used_s.items() if pid not in frozen}
        samples = tuple(ProcessSample(pid, 1, used, 0.0, self.size(pid), self.now) for pid, used in shown.items())
        used = self.used() + sum(map(self.size, self.paused))
        self.obey(self.core.handle(Tick(samples, TOTAL, used, mem_growth_per_s=growth), self.now))

    def obey(self, commands: list[Command]) -> None:
        for command in commands:
            match command:
                case HoldProcess(pid=pid):
                    self.paused.add(pid)
                case ReleaseProcess(pid=pid):
                    self.paused.remove(pid)
                case AskLease(node=node, ask=ask):
                    self.obey(self.core.handle(LeaseAnswered(ask.ask_id, node, True, 0.0), self.now))
                case StartMove(pid=pid, node=node):
                    self.paused.discard(pid)
                    self.moves[pid] = self.now, command
                    self.free[node] = max(0, self.free[node] - FULL_SIZE)


@pytest.mark.parametrize("per_cpu_s", [100 * MB, 400 * MB, 2000 * MB])
@pytest.mark.parametrize("host_bytes", [0, 400 * MB, 1000 * MB])
def test_a_batch_ends_without_filling_home(per_cpu_s: float, host_bytes: float) -> None:
    batch = GrowingBatch(per_cpu_s, host_bytes)
    while batch.used_s:
        batch.step()
        assert batch.now < 60
    assert batch.peak < TOTAL
    assert bool(batch.left) == bool(host_bytes)


def young(pid: int, now: float = 0.5, **changes: object) -> ProcessSample:
    return msgspec.structs.replace(ProcessSample(pid, 1, 0.3, 0.2, (190 + pid) * MB, age_s=now), **changes)


def running_out(made: BalancerCore, *samples: ProcessSample, now: float = 0.5) -> list[Command]:
    used = 800 * MB + made.processes.held_bytes()
    commands = made.handle(Tick(samples, TOTAL, used, mem_growth_per_s=800 * MB), now)
    return [one for one in commands if isinstance(one, HoldProcess | ReleaseProcess | AskLease | StopPrecopy)]


def pids(commands: list[Command], kind: type[HoldProcess | ReleaseProcess]) -> list[int]:
    return [command.pid for command in commands if isinstance(command, kind)]


def test_the_largest_job_runs_on_if_none_can_leave() -> None:
    assert pids(running_out(core(), young(10), young(12), young(11)), HoldProcess) == [10, 11]
    assert running_out(core(), young(10)) == []


def test_paused_jobs_get_turns_beside_one_that_spins_waiting_for_them() -> None:
    made, spinning = core(), young(9, age_s=100.0)
    assert pids(running_out(made, spinning, young(10), young(11)), HoldProcess) == [10, 11]
    turns = [running_out(made, spinning, young(10), young(11), now=1 + n * DEFAULT_LIMITS.hold_s) for n in range(3)]
    assert [pids(commands, ReleaseProcess) for commands in turns] == [[], [10], [11]]


@pytest.mark.parametrize(
    ("changes", "is_paused"),
    [
        ({"exempt": "it is a system service"}, False),
        ({"may_hold": False}, False),
        ({"vetoes": ("it is traced",)}, False),
        ({"age_s": 100.0}, False),
        ({"vetoes": ("a move of it failed",), "is_freezable": True}, True),
        ({"locked": True}, True),
    ],
)
def test_only_growing_jobs_that_can_be_frozen_are_paused(changes: dict[str, object], is_paused: bool) -> None:
    assert (10 in pids(running_out(core(), young(10, **changes), young(11), young(12)), HoldProcess)) == is_paused


def test_stay_ends_all_pauses() -> None:
    made = core()
    running_out(made, young(10), young(11))
    made.handle(SettingsChanged(msgspec.structs.replace(made.settings, stay=True)), 0.55)
    assert running_out(made, young(10), young(11), now=0.6) == [ReleaseProcess(10)]


def test_a_job_whose_pause_has_failed_is_paused_again() -> None:
    made = core()
    running_out(made, young(10), young(11))
    made.handle(HoldEnded(10), 0.55)
    assert 10 not in made.pauses
    assert pids(running_out(made, young(10), young(11), now=0.6), HoldProcess) == [10]


def test_a_paused_job_leaves_without_running_on_and_one_at_a_time() -> None:
    made = core()
    made.handle(VectorReceived(2, ((entry(2), 0.0),)), 0.1)
    *holds, ask = running_out(made, young(10), young(11))
    assert pids(holds, HoldProcess) == [10, 11]
    assert isinstance(ask, AskLease)
    (move,) = made.handle(LeaseAnswered(ask.ask.ask_id, 2, True, 0.0), 0.55)
    assert isinstance(move, StartMove)
    assert (move.pid, move.is_urgent) == (11, True)
    assert running_out(made, young(10), young(11), now=0.6) == [StopPrecopy(11)]
