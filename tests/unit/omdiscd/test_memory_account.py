"""One account holds a node's memory: its limits, its leases, arriving jobs and the placed jobs of every home."""

import asyncio
import os
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from balancer.events import LeaseAsked, Tick, VectorReceived
from balancer.leases import LeaseAsk
from balancer.memory import MB
from balancer.node import BalancerCore
from migrated.memory import node_memory
from migrated.memory.node_memory import MemoryGroup, limits_of, memory
from omdiscd.admin.interfaces import ProcessAway
from omdiscd.balancing import capacity, reservations
from omdiscd.balancing.reservations import VERB, Reservations
from tests.unit.balancer.test_node import core, entry

TOTAL, USED, FOR_GUESTS = 2000 * MB, 500 * MB, 1000 * MB


def group(directory: Path, **files: object) -> MemoryGroup:
    directory.mkdir(exist_ok=True)
    for name, value in files.items():
        (directory / f"memory.{name}").write_text(f"{value}\n")
    return MemoryGroup(directory, 2)


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_memory, "total_bytes", lambda: TOTAL)
    monkeypatch.setattr(node_memory, "available_bytes", lambda: TOTAL - USED)


def test_without_limits_the_memory_is_the_machines(tmp_path: Path) -> None:
    assert memory(limits_of([group(tmp_path, max="max", high=2 * TOTAL)])) == (TOTAL, USED)


@pytest.mark.parametrize("limits", [{"max": 1000}, {"high": 1000, "max": "max"}, {"high": 1000, "max": 5000}])
def test_a_limit_makes_the_node_smaller(tmp_path: Path, limits: dict[str, object]) -> None:
    own = group(tmp_path, current=1200, stat="anon 900\nactive_file 100\ninactive_file 150", **limits)
    assert memory(limits_of([own])) == (1000, 950)  # files in the cache can go


def test_a_larger_group_counts_if_it_is_fuller(tmp_path: Path) -> None:
    groups = [group(tmp_path / "own", max=1000, current=100), group(tmp_path, max=5000, current=4800)]
    assert memory(limits_of(groups)) == (1000, 800)


def test_the_slice_limits_only_what_is_offered_to_guests(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    group(tmp_path / "openmosix.slice", high=600 * MB, current=100 * MB)
    monkeypatch.setattr(capacity, "groups_above", lambda: [group(tmp_path)])
    size, host = capacity.Capacity(), core()
    size.look(0.0)
    host.handle(Tick((), *size.memory(), mem_for_guests=size.spare_for_guests()), 1.0)
    assert (host.mem_free(), host.offer().mem_free) == (TOTAL - USED, 500 * MB)
    assert [lease(host, 2, size * MB) for size in (550, 450)] == [False, True]


def lease(host: BalancerCore, home: int, size: float) -> bool:
    return host.handle(LeaseAsked(LeaseAsk(home, 7, 1.0, size, 5.0, home=home)), time.monotonic())[0].granted


def desk(made: BalancerCore, node: object = None, away: tuple[ProcessAway, ...] = ()) -> Reservations:
    size = Mock(memory=lambda: (TOTAL, USED), spare_for_guests=lambda: FOR_GUESTS)
    made.handle(Tick((), TOTAL, USED, mem_for_guests=FOR_GUESTS), time.monotonic())
    return Reservations(made, size, node, Mock(guests=list, away=lambda: away))


def test_leases_and_offers_do_not_count_on_the_same_memory() -> None:
    host = desk(made := core())
    assert lease(made, 2, 600 * MB)
    assert host.admit(3, 30, 600 * MB, (3, 0)) == (400 - 128) * MB
    assert host.admit(2, 20, 700 * MB, (2, 7)) is None  # the job of that lease, which has grown
    assert host.admit(3, 30, 150 * MB, (3, 0)) is None
    assert not lease(made, 3, 200 * MB)
    host.arrived(3, 30)
    assert lease(made, 3, 200 * MB)


def test_jobs_that_come_home_together_must_all_fit() -> None:
    home = desk(core())
    assert [home.admit(1, pid, 700 * MB, (1, 0)) for pid in (10, 11, 12)] == [None, None, 100 * MB]


async def test_a_host_keeps_the_memory_of_placed_jobs_from_other_homes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reservations, "next_beat", lambda _every_s: asyncio.sleep(0))
    verbs, answered = {}, asyncio.Event()
    desk(host := core()).register(SimpleNamespace(add=verbs.__setitem__))

    async def call_peer(_node: int, verb: str, args: dict[str, object], _timeout_s: float) -> object:
        asyncio.get_running_loop().call_soon(answered.set)
        return await verbs[verb](SimpleNamespace(node=3), args)

    jobs = (ProcessAway(os.getpid(), 2, 1, (), is_placed=True),) * 3
    placing = desk(home := core(), SimpleNamespace(call_peer=call_peer), jobs)
    home.handle(VectorReceived(2, ((entry(2, mem_total=TOTAL, mem_free=232 * MB), 0.0),)), time.monotonic())
    placing.note_placement()
    running = asyncio.create_task(placing.run())
    await answered.wait()
    running.cancel()
    assert list(verbs) == [VERB]
    assert host.offer().mem_free == FOR_GUESTS - 3 * 256 * MB
    assert not lease(host, 2, 300 * MB)
    assert home.view(time.monotonic()).peers[0].mem_free == FOR_GUESTS  # it counts its own jobs itself
    host.handle(Tick((), TOTAL, USED, mem_for_guests=FOR_GUESTS), time.monotonic() + 60)
    assert host.offer().mem_free == FOR_GUESTS
