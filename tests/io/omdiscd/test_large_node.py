"""What the daemon reads of a node with many processes, and in which thread.  The tests hold counts, not times."""

import asyncio
import contextlib
import os
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pytest

from migrated.probe import other_holders
from migrated.probe.shared_readings import SharedReadings
from migrated.probe.status import children
from migrated.survey import check, size_limits
from migrated.survey.cantmove import reasons_of_each
from migrated.survey.check import survey
from omdiscd.admin import process_facts
from omdiscd.admin.service import AdminService
from omdiscd.admin.verbs import AdminVerbs
from omdiscd.balancing.sampling import reader_thread
from omdiscd.balancing.sampling import sampler as sampler_module
from omdiscd.balancing.sampling.sampler import Sampler
from omdiscd.balancing.surveys import NOT_SURVEYED, Surveys
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerRegistry
from tests.support.fake_cluster import FakeCluster, FakeMigration

WAIT_S = 60
ROOT = Caller(0, 0, os.getpid(), is_admin=True)
EVENT_LOOP = "import os, socket; own = os.pipe(), socket.socketpair(); print(flush=True); input()"
FAMILY = """
import os, socket, sys
parent_ended, parent_lives = os.pipe()
for _ in range(int(sys.argv[1])):
    ready, tell = os.pipe()
    if not os.fork():
        own = os.eventfd(0), os.pipe(), socket.socketpair()
        os.close(parent_lives), os.close(tell), os.read(parent_ended, 1), os._exit(0)
    os.close(tell), os.read(ready, 1), os.close(ready)
print(flush=True)
input()
"""


@contextlib.contextmanager
def running(*command: str, **options) -> Iterator[int]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options) as process:
        try:
            process.stdout.readline()
            yield process.pid
        finally:
            process.kill()


def idle(**options) -> contextlib.AbstractContextManager[int]:
    return running("sh", "-c", "echo; read line", **options)


class Surveying(FakeMigration):
    """Notes which processes are surveyed.  A survey lasts until `may_end` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.surveyed: list[int] = []
        self.may_end = threading.Event()

    def cantmove(self, pid: int) -> list[str]:
        self.surveyed.append(pid)
        assert self.may_end.wait(WAIT_S)
        return []


@pytest.fixture
def migration() -> Iterator[Surveying]:
    yield (made := Surveying())
    made.may_end.set()


@pytest.fixture
def service(tmp_path, migration) -> AdminService:
    return AdminService(tmp_path, FakeCluster(), migration, speed=1)


@pytest.fixture
def verbs(service) -> Registry:
    AdminVerbs(service).register(registry := Registry(), PeerRegistry())
    return registry


@pytest.mark.root
def test_the_surveys_of_a_tick_read_the_descriptors_of_another_process_once(monkeypatch) -> None:
    read, links = Counter(), other_holders.descriptor_links
    monkeypatch.setattr(other_holders, "descriptor_links", lambda pid: read.update([pid]) or links(pid))
    migration = FakeMigration()
    migration.cantmove = lambda pid: survey(pid).reasons
    with contextlib.ExitStack() as stack:
        other = stack.enter_context(idle())
        jobs = [stack.enter_context(running(sys.executable, "-c", EVENT_LOOP)) for _ in range(4)]
        surveys = Surveys(migration)
        for tick, now in enumerate((1.0, 10_000.0), 1):
            surveys.begin_tick(now)
            for job in jobs:
                surveys.of([Sampler().look_at(job, now)], is_urgent=False)
            surveys.reader.start(now, lambda: None).result(WAIT_S)
            assert read[other] == tick
            surveys.begin_tick(now + 1)


@pytest.mark.root
def test_a_process_is_read_no_more_often_in_a_large_family(monkeypatch) -> None:
    def counted(read: Counter, real, path, *arguments, **options):
        read.update(str(path).split("/")[2:3])
        return real(path, *arguments, **options)

    def most_readings(siblings: int) -> int:
        read = Counter()
        with running(sys.executable, "-c", FAMILY, str(siblings)) as parent, monkeypatch.context() as patched:
            pids = children(parent)
            for name in ("open", "listdir", "readlink"):
                patched.setattr(os, name, partial(counted, read, getattr(os, name)))
            assert reasons_of_each(pids).keys() == set(pids)
        return max(read[str(pid)] for pid in pids)

    assert 0 < most_readings(20) <= most_readings(4)


@pytest.mark.root
def test_no_descriptor_is_read_of_a_tree_with_too_many_processes(monkeypatch) -> None:
    monkeypatch.setattr(size_limits, "PROCESSES_MAX", 4)
    monkeypatch.setattr(check, "read_descriptors", lambda pid: pytest.fail(f"those of {pid} were read"))
    with running(sys.executable, "-c", FAMILY, "4") as parent:
        assert reasons_of_each([parent]) == {parent: ["it has 5 processes, and at most 4 can move"]}


async def test_a_listing_counts_the_moves_only_of_processes_that_have_moved(service, migration) -> None:
    migration.moves, migration.nmigs = [(os.getpid(), 2)], lambda _pid: 7
    rows = await service.processes.listing(False)
    assert {row["pid"]: row["nmigs"] for row in rows if row["nmigs"]} == {os.getpid(): 7}


def test_shared_readings_find_the_same_holders() -> None:
    (passed, _), (own, _) = pipes = os.pipe(), os.pipe()
    links = [os.readlink(f"/proc/self/fd/{fd}") for fd in (passed, own)]
    with idle(pass_fds=(passed, own)) as job, idle(pass_fds=(passed,)):
        for fd in (*pipes[0], *pipes[1]):
            os.close(fd)
        assert SharedReadings().run(lambda: other_holders.held_elsewhere({job}, set(links))) == {links[0]}


def test_a_pipe_that_many_hold_is_looked_for_in_one_of_them(monkeypatch) -> None:
    read, links = [], other_holders.descriptor_links
    (passed, _), (own, _) = pipes = os.pipe(), os.pipe()
    wanted = {os.readlink(f"/proc/self/fd/{fd}") for fd in (passed, own)}
    with contextlib.ExitStack() as stack:
        job = stack.enter_context(idle(pass_fds=(passed, own)))
        others = {stack.enter_context(idle(pass_fds=(passed,))) for _ in range(5)}
        for fd in (*pipes[0], *pipes[1]):
            os.close(fd)
        shared, search = SharedReadings(), partial(other_holders.held_elsewhere, {job}, wanted)
        held = shared.run(search)
        monkeypatch.setattr(other_holders, "descriptor_links", lambda pid: read.append(pid) or links(pid))
        assert shared.run(search) == held
    assert len(held) == len(others.intersection(read)) == 1


def test_a_tick_leaves_a_slow_survey_to_a_later_tick(migration, monkeypatch) -> None:
    monkeypatch.setattr(reader_thread, "WAIT_S", 0.01)
    surveys = Surveys(migration)
    with idle() as first, idle() as second:
        slow, waiting = ([Sampler().look_at(pid, 0.0)] for pid in (first, second))
        surveys.begin_tick(1.0)
        assert surveys.of(slow, is_urgent=False).vetoes == (NOT_SURVEYED,)
        surveys.begin_tick(2.0)
        assert surveys.of(slow, is_urgent=True).vetoes == (NOT_SURVEYED,)
        assert surveys.of(waiting, is_urgent=False).vetoes == (NOT_SURVEYED,)
        migration.may_end.set()
        surveys.reader.start(2.0, lambda: None).result(WAIT_S)
        surveys.begin_tick(3.0)
        assert surveys.of(slow, is_urgent=False).vetoes == ()
        assert migration.surveyed == [first]


@pytest.mark.parametrize(
    ("verb", "args"),
    [
        ("process.get", {"pid": os.getpid()}),
        ("process.set", {"pid": os.getpid(), "set": {"lock": 1}}),
        ("process.list", {"cantmove": True, "pids": [os.getpid()]}),
        ("process.list", {"cantmove": True, "cantmove_of": [os.getpid()]}),
    ],
)
async def test_a_request_surveys_one_process_while_others_are_answered(verbs, migration, verb, args) -> None:
    asked = asyncio.create_task(verbs.handle(ROOT, verb, args))
    async with asyncio.timeout(WAIT_S):
        while not (migration.surveyed or asked.done()):
            await asyncio.sleep(0.01)
        assert len((await verbs.handle(ROOT, "process.list", {"pids": [1]}))["processes"]) == 1
        assert not asked.done()
        migration.may_end.set()
        await asked
    assert migration.surveyed == [os.getpid()]


async def test_a_locked_job_costs_no_look_at_other_processes(service, verbs, migration, monkeypatch) -> None:
    read, read_stat = set(), process_facts.read_stat
    with idle() as job:
        await verbs.handle(ROOT, "process.set", {"pid": job, "set": {"lock": 1}, "cantmove": False})
        monkeypatch.setattr(process_facts, "read_stat", lambda pid: read.add(pid) or read_stat(pid))
        monkeypatch.setattr(process_facts, "all_pids", lambda: pytest.fail("all processes were listed"))
        service.processes.carry_on()
        (row,) = await service.processes.listing(False, only=[job])
    assert (row["lock"], read, migration.surveyed) == (True, {job}, [])


def test_the_mark_of_a_job_is_found_behind_a_large_environment() -> None:
    environment = {f"FILL{number}": "x" * 100_000 for number in range(3)} | {process_facts.JOB_VARIABLE: "4711"}
    with idle(env=environment) as pid:
        assert process_facts.job_of(pid) == 4711


def test_a_scan_reads_a_bounded_number_of_new_processes(monkeypatch) -> None:
    monkeypatch.setattr(sampler_module, "NEW_PER_SCAN", 2)
    with contextlib.ExitStack() as stack:
        pids = {stack.enter_context(idle()) for _ in range(6)}
        sampler = Sampler()
        sampler.sweep(time.monotonic())
        assert len(pids & sampler.processes.keys()) <= 2
        end_s = time.monotonic() + WAIT_S
        while not pids <= sampler.processes.keys():
            assert time.monotonic() < end_s
            sampler.sweep(time.monotonic())
