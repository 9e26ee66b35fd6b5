"""Which guest a PID names when the daemon sends one away."""

from types import SimpleNamespace
from typing import Any

import pytest

from migrated.jail.guest_records import GuestRecord
from omdiscd.migration.service import Migration


@pytest.mark.parametrize(("pid", "pid_at_home"), [(40, 47), (47, 53), (53, 53)])
async def test_a_pid_of_this_node_outranks_an_equal_one_of_home(pid: int, pid_at_home: int) -> None:
    async def call_peer(_node: int, _verb: str, args: dict[str, Any], _timeout_s: float) -> dict[str, Any]:
        return args

    guests = [GuestRecord("1", home_pid, 1, 1000, "sh", 29, host_pid, 1) for home_pid, host_pid in ((47, 40), (53, 47))]
    migration: Any = SimpleNamespace(_guests=lambda: guests, _node=SimpleNamespace(number=2, call_peer=call_peer))
    assert (await Migration.send_guest(migration, pid, "home"))["pid"] == pid_at_home
