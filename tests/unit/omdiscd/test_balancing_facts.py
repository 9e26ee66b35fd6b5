"""The sampler and the facts derived from its sweeps, tested on real child processes in known states."""

import asyncio
import dataclasses
import itertools
import mmap
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from balancer.decay import DecayChoice
from balancer.events import ProcessSample
from balancer.vetoes import IMPORTING, PASS_OF_PLACEABLE
from migrated.core.hints import Hints
from omdiscd.admin.interfaces import GuestHere, MoveTarget, ProcessAway, Usage
from omdiscd.admin.service import AdminService
from omdiscd.balancing import facts as facts_module
from omdiscd.balancing import programs as programs_module
from omdiscd.balancing import surveys as surveys_module
from omdiscd.balancing.away import MAX_ASKED, AwayWatch
from omdiscd.balancing.bursts import BURST, Bursts
from omdiscd.balancing.delivery import CpuDelivery
from omdiscd.balancing.facts import REFUSED_FOR_S, ProcessFactsOfHere
from omdiscd.balancing.sampling.channels import ChannelWatch
from omdiscd.balancing.sampling.sampler import Sampler, Seen, age_s, cpu_used_s, uptime_s
from omdiscd.balancing.sampling.traffic import Traffic, traffic_of
from omdiscd.balancing.surveys import MAX_SURVEYS, NOT_SURVEYED, REASONS_FOR_S
from omdiscd.core.admin_process import ProcessRules
from omprotocol.peer import Progress

DEADLINE_S = 60.0
USER = 1234


@pytest.fixture
def spinner() -> Iterator[int]:
    code = "print(flush=True)\nwhile True: pass"
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()  # right after the exec it has no resident pages yet
            yield process.pid
        finally:
            process.kill()


def _found(sampler: Sampler, pid: int) -> Seen:
    end = time.monotonic() + DEADLINE_S
    while time.monotonic() < end:
        for entry in sampler.sweep(time.monotonic()):
            if entry.pid == pid:
                return entry
    raise AssertionError(f"process {pid} was never seen to be busy")


def test_a_process_that_wants_the_cpu_is_seen(spinner: int) -> None:
    entry = _found(Sampler(), spinner)
    assert entry.parent == os.getpid()
    assert entry.uid == os.getuid()
    assert entry.threads >= 1
    assert entry.rss_bytes > 0
    assert age_s(entry, uptime_s()) >= 0.0


@pytest.mark.root
def test_the_new_user_of_a_launcher_that_only_waits_is_noticed() -> None:
    code = f"import os; print(flush=True); input(); os.setuid({USER}); print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
        sampler = Sampler()
        job.stdout.readline()
        time.sleep(0.1)
        assert sampler.look_at(job.pid, time.monotonic()).uid == 0
        os.write(job.stdin.fileno(), b"\n")
        job.stdout.readline()
        time.sleep(0.1)
        for _ in range(16):  # an idle process is not read in every scan
            sampler.sweep(time.monotonic())
        assert sampler.processes[job.pid].uid == USER
        job.communicate(b"\n")


def test_cpu_time_and_delay_of_a_process_only_grow(spinner: int) -> None:
    sampler = Sampler()
    before = _found(sampler, spinner)
    end = time.monotonic() + DEADLINE_S
    while (after := _found(sampler, spinner)).cpu_s <= before.cpu_s:
        assert time.monotonic() < end
    assert after.run_delay_s >= before.run_delay_s
    assert cpu_used_s(spinner) >= after.cpu_s


def test_a_process_that_sleeps_or_has_ended_is_not_seen() -> None:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as sleeper:
        sampler = Sampler()
        end = time.monotonic() + DEADLINE_S
        now = 0.0
        while any(entry.pid == sleeper.pid for entry in sampler.sweep(now)) or now < 8.0:
            now += 1.0
            assert time.monotonic() < end
        sleeper.kill()
    assert all(entry.pid != sleeper.pid for entry in sampler.sweep(now + 1.0))
    assert cpu_used_s(sleeper.pid) == 0.0


@pytest.mark.parametrize(
    ("source", "sink", "ways"), [("/dev/zero", "/dev/null", 0), ("/dev/zero", "out", 1), ("in", "out", 2)]
)
def test_what_would_travel_home_is_counted(tmp_path: Path, source: str, sink: str, ways: int) -> None:
    (tmp_path / "in").write_bytes(bytes(5000))
    stop = "os.kill(os.getpid(), 19)"
    code = f"import os; {stop}; [os.write(1, os.read(0, 100)) for _ in range(50)]; {stop}"
    with (tmp_path / source).open() as stdin, (tmp_path / sink).open("w") as stdout:
        with subprocess.Popen([sys.executable, "-c", code], stdin=stdin, stdout=stdout) as job:
            traffic = Traffic()
            for _ in range(2):
                os.waitpid(job.pid, os.WUNTRACED)
                traffic = traffic_of(job.pid, traffic)
                job.send_signal(signal.SIGCONT)
    assert (traffic.calls, traffic.size_bytes) == (50 * ways, 5000 * ways)
    assert traffic.last_reads == 50


def test_a_burst_is_new_processes_that_want_to_run(tmp_path: Path) -> None:
    told = tmp_path / "loadavg"
    told.write_text("0.1 0.1 0.1 1/90 100\n")
    with told.open() as file:
        bursts = Bursts(file.fileno())
        for running, last_pid, is_burst in ((1, 300, False), (9, 300, False), (15, 306, True), (15, 306, False)):
            told.write_text(f"0.1 0.1 0.1 {running}/90 {last_pid}\n")
            assert (bursts.started() >= BURST) == is_burst


class Migration:
    """A fake migration service with configurable guests and migrated processes; counts the queries it gets."""

    def __init__(self) -> None:
        self.guest_list: list[GuestHere] = []
        self.away_list: list[ProcessAway] = []
        self.asked_reasons: list[int] = []
        self.asked_usage: list[int] = []
        self.reasons: tuple[str, ...] = ()
        self.silent: set[int] = set()
        self.delay_s: float | None = None

    def guests(self) -> Sequence[GuestHere]:
        return self.guest_list

    def away(self) -> Sequence[ProcessAway]:
        return self.away_list

    def nmigs(self, pid: int) -> int:
        return 0

    def cantmove(self, pid: int) -> Sequence[str]:
        self.asked_reasons.append(pid)
        return self.reasons

    async def usage(self, pid: int) -> Usage | None:
        self.asked_usage.append(pid)
        delay_s = pid / 100 if self.delay_s is None else self.delay_s
        return None if pid in self.silent else Usage(cpu_s=pid / 10, rss_bytes=1, run_delay_s=delay_s)

    async def move(self, pid: int, to: MoveTarget, progress: Progress, hints: Hints | None = None) -> Mapping[str, Any]:
        raise NotImplementedError

    async def send_guest(self, pid: int, to: MoveTarget, hints: Hints | None = None) -> Mapping[str, Any]:
        raise NotImplementedError


JOB = Seen(50, 1, 1, 50, 40, 0, 1000, "job", 1, 3.0, 1.5, 4096, True, 0.0, traffic=Traffic(7, 900))


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    migration, rules = Migration(), ProcessRules()
    sweep = [JOB]

    def scan(_now: float, _always: object) -> list[Seen]:
        sampler.processes = {one.pid: one for one in sweep}
        return [one for one in sweep if one.busy]

    sampler = SimpleNamespace(sweep=scan, command_of={1: "bash", 7: "om-guest"}.get)
    monkeypatch.setattr(facts_module, "Sampler", lambda: sampler)
    monkeypatch.setattr(programs_module, "control_group", lambda pid: "/")
    chosen = SimpleNamespace(rules=rules)
    administration = SimpleNamespace(processes=SimpleNamespace(rules=lambda pid: chosen.rules))
    facts = ProcessFactsOfHere(cast(AdminService, administration), migration)
    return SimpleNamespace(facts=facts, migration=migration, sweep=sweep, chosen=chosen)


def test_a_local_job_is_reported_with_its_usage(bench: SimpleNamespace) -> None:
    (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert (sample.pid, sample.home, sample.cpu_s, sample.run_delay_s, sample.rss_bytes) == (50, 1, 3.0, 1.5, 4096.0)
    assert (sample.exempt, sample.vetoes, sample.locked, sample.allowed) == ("", (), False, None)
    assert sample.decay == DecayChoice("slow", 975, 2)
    assert (sample.io_calls, sample.io_bytes) == (7, 900)


def test_swapped_memory_counts_towards_the_size(bench: SimpleNamespace, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(facts_module, "swapped_bytes", lambda pid: 1 << 30)
    assert bench.facts.sample(0.0, 1, (2, 3))[0].rss_bytes == JOB.rss_bytes + (1 << 30)


def test_a_copy_is_no_load_before_it_is_a_guest(bench: SimpleNamespace, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(facts_module, "uptime_s", lambda: 1.0)
    bench.sweep.append(dataclasses.replace(JOB, pid=51, parent=7))
    assert [sample.yields for sample in bench.facts.sample(0.0, 1, ())] == [False, True]
    bench.migration.guest_list = [GuestHere(pid=51, home=3, home_pid=9, uid=1000)]
    bench.facts.new_guests()
    assert [sample.yields for sample in bench.facts.sample(1.0, 1, ())] == [False, False]


@pytest.mark.parametrize("has_idle_priority", [False, True])
def test_an_old_tool_of_a_helper_is_no_load_at_idle_priority(bench, has_idle_priority):
    bench.sweep[:] = [dataclasses.replace(JOB, parent=7, uid=0, has_idle_priority=has_idle_priority)]
    assert bench.facts.sample(0.0, 1, ())[0].yields == has_idle_priority


def test_a_helper_is_no_load_before_it_has_its_name(bench, monkeypatch):
    monkeypatch.setattr(facts_module, "program_names", lambda pid, command: {"omdiscd.services.digests_ahead"})
    bench.sweep[:] = [dataclasses.replace(JOB, parent=os.getpid())]
    assert bench.facts.sample(0.0, 1, ())[0].yields


def test_a_guest_has_its_home_and_no_local_rules(bench: SimpleNamespace) -> None:
    guest = GuestHere(pid=50, home=3, home_pid=9, uid=1000)
    bench.migration.guest_list = [guest]
    assert bench.facts.new_guests() == [guest]
    assert bench.facts.new_guests() == []
    bench.chosen.rules = ProcessRules(lock=True)
    (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert (sample.home, sample.locked, sample.exempt, sample.may_hold) == (3, False, "", False)
    assert bench.migration.asked_reasons == []


def test_a_guest_keeps_the_lock_and_the_decay_it_has_at_home(bench: SimpleNamespace) -> None:
    bench.migration.guest_list = [GuestHere(50, 3, 9, 1000, hints=Hints(locked=True, decay="iojob"))]
    bench.facts.new_guests()
    (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert (sample.locked, sample.decay.name) == (True, "iojob")


@pytest.mark.parametrize(("name", "is_placeable"), [("g++", True), ("g++", False), ("script", True)])
def test_a_placeable_compiler_is_marked_also_at_the_end_of_a_build(bench, tmp_path, name, is_placeable):
    with subprocess.Popen([shutil.copy("/bin/sh", tmp_path / name)], stdin=subprocess.PIPE) as driver:
        bench.facts.is_placeable, bench.facts.are_jobs_starting = lambda _pid: is_placeable, lambda: False
        bench.sweep[:] = [dataclasses.replace(JOB, pid=driver.pid)]
        (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert (sample.vetoes, sample.is_placeable_compiler) == ((), is_placeable and name == "g++")


@pytest.mark.parametrize(("is_placed", "cpu_s", "stays"), [(True, 0.5, True), (True, 3.0, False), (False, 0.5, False)])
def test_a_short_placed_job_stays_on_its_host(bench, is_placed: bool, cpu_s: float, stays: bool) -> None:
    bench.migration.guest_list = [GuestHere(50, 3, 9, 1000, is_placed=is_placed)]
    bench.facts.new_guests()
    bench.sweep[:] = [dataclasses.replace(JOB, cpu_s=cpu_s)]
    (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert sample.vetoes == ((PASS_OF_PLACEABLE,) if stays else ())


@pytest.mark.parametrize("environment", [{}, {"OPENMOSIX_WIDE": "4,2,1"}])
def test_a_job_is_wide_by_its_environment(bench, environment):
    with subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as job:
        os.write(job.stdin.fileno(), b"\n")
        job.stdout.readline()
        bench.sweep[:] = [dataclasses.replace(JOB, pid=job.pid)]
        (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert sample.is_wide == bool(environment)


CHILD = dataclasses.replace(JOB, pid=51, parent=50)
IDLE_CHILD = dataclasses.replace(CHILD, busy=False, demand=0.0, cpu_s=0.0)
LAUNCHER = ("it has children, which move one by one",)


def test_a_job_stays_exactly_while_it_has_a_busy_child(bench):
    for now, children, vetoes in (0.0, [], ()), (0.25, [CHILD], LAUNCHER), (0.5, [], ()):
        bench.sweep[1:] = children
        assert bench.facts.sample(now, 1, (2, 3))[0].vetoes == vetoes


def test_an_idle_child_goes_along_and_is_surveyed_with_its_parent(bench):
    bench.sweep.append(IDLE_CHILD)
    samples = bench.facts.sample(0.0, 1, (2, 3))
    assert [(one.pid, one.root, one.is_idle, one.vetoes) for one in samples] == [(50, 0, False, ()), (51, 50, True, ())]
    assert bench.migration.asked_reasons == [50]


@pytest.mark.parametrize("cause", ["away", "locked", "exempt"])
def test_a_child_that_must_stay_is_not_taken_along(bench, monkeypatch, cause):
    bench.sweep.append(dataclasses.replace(IDLE_CHILD, command="mosmon" if cause == "exempt" else "cat"))
    bench.migration.away_list = [ProcessAway(51, 2)] * (cause == "away")
    monkeypatch.setattr(bench.facts, "_rules", lambda pid: ProcessRules(lock=(pid, cause) == (51, "locked")))
    (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert [why.code for why in sample.vetoes] == ["with-children" if cause == "away" else "child-left-alone"]


def test_a_guest_that_only_waits_is_one_subtree_with_its_descendants(bench):
    bench.sweep[:] = [dataclasses.replace(JOB, busy=False, demand=0.0), CHILD, dataclasses.replace(CHILD, pid=52)]
    bench.migration.guest_list = [GuestHere(50, 3, 9, 1000)]
    bench.facts.new_guests()
    found = {one.pid: (one.root, one.home, one.vetoes) for one in bench.facts.sample(0.0, 1, (2, 3))}
    assert (found, bench.migration.asked_reasons) == ({50: (0, 3, ()), 51: (50, 3, ()), 52: (50, 3, ())}, [])


def test_a_subtree_stays_while_it_maps_new_shared_files(bench):
    bench.sweep[:] = [dataclasses.replace(JOB, pid=os.getpid()), dataclasses.replace(IDLE_CHILD, parent=os.getpid())]
    with tempfile.TemporaryFile(dir="/dev/shm") as file:
        file.truncate(4096)
        with mmap.mmap(file.fileno(), 4096):
            codes = [[why.code for why in bench.facts.sample(now, 1, ())[0].vetoes] for now in (0.0, 2.0, 5.0)]
    assert codes == [["new-shared-memory"], ["new-shared-memory"], []]


@pytest.mark.parametrize(("cpu_s", "codes"), [(0.3, ["starting-stage"]), (1.5, [])])
@pytest.mark.parametrize("is_young", [False, True])
@pytest.mark.parametrize("idle_stage", ["reader", "writer"])
def test_a_new_stage_stays_although_its_neighbour_is_idle(bench, monkeypatch, idle_stage, is_young, cpu_s, codes):
    if is_young:
        monkeypatch.setattr(facts_module, "uptime_s", lambda: 0.1)
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer,
        subprocess.Popen(["cat"], stdin=writer.stdout, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as reader,
        writer.stdin,
    ):
        busy, idle = (writer, reader) if idle_stage == "reader" else (reader, writer)
        bench.sweep[:] = [
            dataclasses.replace(CHILD, pid=busy.pid, cpu_s=cpu_s),
            dataclasses.replace(IDLE_CHILD, pid=idle.pid),
        ]
        (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert [why.code for why in sample.vetoes] == codes


def test_the_channels_of_a_process_are_found() -> None:
    code = "import mmap; shared = mmap.mmap(-1, 4096); print(flush=True); input()"
    near, far = socket.socketpair()
    with (
        near,
        far,
        subprocess.Popen(
            [sys.executable, "-c", code], stdin=far, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as job,
    ):
        assert job.stdout is not None
        job.stdout.readline()
        found = ChannelWatch().of([dataclasses.replace(JOB, pid=job.pid)], 0.0, 0.0)[job.pid]
        near.send(b"\n")
        read, *written = (os.fstat(one.fileno()).st_ino for one in (far, near, job.stdout))
    assert (found.reads, found.writes, len(found.memory)) == ({read}, set(written), 1)


def test_a_costly_survey_is_repeated_less_often(bench, monkeypatch):
    monkeypatch.setattr(surveys_module, "time", SimpleNamespace(thread_time=iter([0.0, 0.1, 0.1, 0.2]).__next__))
    surveys = []
    for now in 0.0, 19.0, 21.0:
        bench.facts.sample(now, 1, (2, 3))
        surveys.append(len(bench.migration.asked_reasons))
    assert surveys == [1, 1, 2]


def test_a_stream_of_brief_processes_gets_few_surveys(bench, monkeypatch):
    monkeypatch.setattr(surveys_module, "time", SimpleNamespace(thread_time=itertools.count(0.0, 0.05).__next__))
    for tick in range(400):
        bench.sweep[:] = [dataclasses.replace(JOB, pid=1000 + tick, cpu_s=0.3)]
        bench.facts.sample(tick / 4, 1, (2, 3))
    assert 0.05 * len(bench.migration.asked_reasons) == pytest.approx(0.5 + 0.03 * 100, abs=0.1)
    bench.sweep[:] = [dataclasses.replace(JOB, pid=pid, cpu_s=1.0) for pid in range(50, 60)]
    bench.facts.sample(100.0, 1, (2, 3))
    assert bench.migration.asked_reasons[-10:] == [*range(50, 60)]


def test_a_deputy_is_no_load(bench: SimpleNamespace) -> None:
    bench.migration.away_list = [ProcessAway(50, 2)]
    assert bench.facts.sample(0.0, 1, (2, 3)) == []


@pytest.mark.parametrize(
    ("name", "cpu_s", "reads", "stays"),
    [("python3", 0.3, 80, True), ("python3", 0.3, 2, False), ("python3", 3.0, 80, False), ("xz", 0.3, 80, False)],
)
def test_python_stays_while_it_imports(bench, monkeypatch, name: str, cpu_s: float, reads: int, stays: bool) -> None:
    monkeypatch.setattr(facts_module, "program_names", lambda pid, command: {name})
    bench.sweep[:] = [dataclasses.replace(JOB, cpu_s=cpu_s, traffic=Traffic(last_reads=reads))]
    (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert sample.vetoes == ((IMPORTING,) if stays else ())


def test_a_lock_is_obeyed(bench: SimpleNamespace) -> None:
    bench.chosen.rules = ProcessRules(lock=True)
    (sample,) = bench.facts.sample(0.0, 1, (2, 3))
    assert sample.locked


@pytest.mark.parametrize(("survey_s", "valid_s"), [(0.0, REASONS_FOR_S), (0.1, 20.0)])
def test_reasons_are_asked_for_only_now_and_then(
    bench: SimpleNamespace, monkeypatch: pytest.MonkeyPatch, survey_s: float, valid_s: float
) -> None:
    monkeypatch.setattr(time, "thread_time", itertools.count(0.0, survey_s).__next__)
    bench.migration.reasons = ("it has a socket",)
    for now in (0.0, 1.0, valid_s - 0.1):
        (sample,) = bench.facts.sample(now, 1, ())
        assert sample.vetoes == ("it has a socket",)
    assert bench.migration.asked_reasons == [50]
    bench.migration.reasons = ()
    (sample,) = bench.facts.sample(valid_s + 0.1, 1, ())
    assert sample.vetoes == ()


def test_many_new_processes_are_looked_at_in_turns(bench: SimpleNamespace) -> None:
    bench.sweep[:] = [Seen(pid, 1, 1, pid, 40, 0, 1000, "job", 1, 3.0, 1.5, 1, True, 0.0) for pid in range(100, 130)]
    first = bench.facts.sample(0.0, 1, ())
    assert sum(sample.vetoes == (NOT_SURVEYED,) for sample in first) == 30 - MAX_SURVEYS
    second = bench.facts.sample(1.0, 1, ())
    assert all(sample.vetoes == () for sample in second)


def test_a_process_that_could_not_be_moved_is_skipped_for_a_while(bench: SimpleNamespace) -> None:
    bench.facts.refused(50, "no room", 10.0)
    (sample,) = bench.facts.sample(10.0, 1, ())
    assert sample.vetoes == ("a move of it failed a moment ago: no room",)
    (sample,) = bench.facts.sample(10.0 + REFUSED_FOR_S + 1.0, 1, ())
    assert sample.vetoes == ()


def test_processes_away_are_asked_a_bounded_number_at_a_time() -> None:
    migration = Migration()
    migration.away_list = [ProcessAway(pid, 2) for pid in range(1, MAX_ASKED + 11)]
    watch = AwayWatch(migration)
    asyncio.run(watch.ask())
    assert len(migration.asked_usage) == MAX_ASKED
    asyncio.run(watch.ask())
    assert set(migration.asked_usage) == {entry.pid for entry in migration.away_list}
    sample = next(sample for sample in watch.samples() if sample.pid == 10)
    assert (sample.node, sample.cpu_s, sample.run_delay_s) == (2, 1.0, 0.1)


def test_children_that_were_forked_away_count_as_children() -> None:
    class WithWorkers(Migration):
        async def usage(self, pid: int) -> Usage:
            return Usage(cpu_s=1.0, rss_bytes=1, descendants={pid + 1: (2.0, 5)}, tree_bytes=6)

    migration = WithWorkers()
    migration.away_list = [ProcessAway(1, 2), ProcessAway(3, 2, members=(4,))]
    watch = AwayWatch(migration)
    asyncio.run(watch.ask())
    assert [(one.has_children, one.cpu_s, one.rss_bytes) for one in watch.samples()] == [(True, 3, 6), (False, 3, 6)]


def test_a_silent_or_moved_process_is_listed_with_unknown_usage() -> None:
    migration = Migration()
    migration.away_list = [ProcessAway(1, 2), ProcessAway(3, 2), ProcessAway(5, 2)]
    migration.silent = {1}
    watch = AwayWatch(migration)
    asyncio.run(watch.ask())
    migration.away_list = [ProcessAway(1, 2), ProcessAway(3, 4), ProcessAway(5, 2)]
    assert [(sample.pid, sample.node, sample.is_known) for sample in watch.samples()] == [
        (1, 2, False),
        (3, 4, False),
        (5, 2, True),
    ]


def _used(cpu_s: float, run_delay_s: float) -> ProcessSample:
    return ProcessSample(pid=1, home=1, cpu_s=cpu_s, run_delay_s=run_delay_s, rss_bytes=0.0)


def test_a_node_that_gets_less_than_its_quota_knows_it() -> None:
    delivery = CpuDelivery()
    for second in range(10):
        delivery.observe([_used(0.4 * second, 0.6 * second)], 0.4, float(second))
    assert not delivery.is_short
    for second in range(10, 20):
        delivery.observe([_used(4.0 + 0.1 * (second - 10), 6.0 + 0.9 * (second - 10))], 0.4, float(second))
    assert delivery.is_short
