"""What the balancer answers when migration asks where a program belongs and whether a guest may go on."""

import os
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from balancer.events import (
    AskLease,
    BalancerEvent,
    LeaseAnswered,
    MembersChanged,
    Place,
    ProcessSample,
    Tick,
    VectorReceived,
)
from balancer.node import BalancerCore
from balancer.settings import Settings
from balancer.vector import LoadEntry, stamp
from omdiscd.admin.interfaces import NoMigration
from omdiscd.admin.service import AdminService
from omdiscd.balancing.advice import Advice
from omdiscd.core.admin_process import ProcessRules
from omdiscd.migration.service import Placed

GB = 1e9
US = os.getpid()


class Bench:
    """A core with two busy CPU loops and a free node 2; every request for a lease is granted."""

    def __init__(self) -> None:
        self.core = BalancerCore(1, Settings(), 7, 1)
        self.rules = ProcessRules()
        administration = SimpleNamespace(processes=SimpleNamespace(rules=lambda _pid: self.rules))
        self.advice = Advice(self.core, cast(AdminService, administration), NoMigration(), self.feed, lambda: None)
        loops = tuple(ProcessSample(10 + i, 1, 1.0, 1.0, 1e6, age_s=2.0) for i in range(2))
        idle = LoadEntry(2, stamp(1, 1), 0.0, 0.0, 15000, 1.0, 4 * GB, 3 * GB)
        self.core.handle(MembersChanged((2,)), 0.0)
        self.core.handle(Tick(loops, 4 * GB, 1 * GB), 0.1)
        self.core.handle(VectorReceived(2, ((idle, 0.0),)), 0.2)

    def feed(self, event: BalancerEvent) -> None:
        for command in self.core.handle(event, 0.3):
            if isinstance(command, AskLease):
                self.feed(LeaseAnswered(command.ask.ask_id, command.node, True, 0.0))
            elif isinstance(command, Place):
                self.advice.placed(command)


async def test_a_program_goes_where_there_is_room_with_a_lease() -> None:
    place = await Bench().advice.place(US)
    assert place.node == 2
    assert place.ask_id


@pytest.mark.parametrize("settings", [{"stay": True}, {"lstay": True}])
async def test_it_stays_when_settings_forbid_leaving(settings: dict[str, Any]) -> None:
    bench = Bench()
    bench.core.settings = msgspec.structs.replace(bench.core.settings, **settings)
    assert await bench.advice.place(US) == Placed(1)


async def test_it_does_not_go_where_its_user_forbids() -> None:
    bench = Bench()
    bench.rules = ProcessRules(migfilter=True, mignodes=frozenset({2}))
    assert await bench.advice.place(US) == Placed(1)
    assert "does not allow node 2" in bench.advice.objection(US, 2)
    assert bench.advice.objection(US, 1) == ""


def test_a_lock_binds_other_nodes_and_travels_along() -> None:
    bench = Bench()
    bench.rules = ProcessRules(lock=True, decay="cpujob")
    assert bench.advice.objection(US, 2) == "it is locked"
    hints = bench.advice.hints(US)
    assert (hints.locked, hints.decay) == (True, "cpujob")
    assert hints.cpu_s > 0
