"""The series on waiting jobs, drain, lending, placement and recovery, and the alert rules that use them."""

import re
from unittest.mock import AsyncMock

import pytest

from omprotocol.node_activity import NodeActivity
from openmosixview.core.metrics_text import counters_text, metrics_text
from openmosixview.core.move_failures import REFUSALS
from openmosixview.metrics_route import MetricsRoute
from tests.support.paths import CHECKOUT
from tests.support.view_bench import node_row
from tests.unit.openmosixview.test_trouble import WAITING, WELL, cluster

ALERTS = (CHECKOUT / "packaging/prometheus/alerts.yml").read_text()


def test_metrics_of_waiting_drain_and_placement() -> None:
    lines = metrics_text(WAITING, 2, 0).splitlines()
    assert 'openmosix_node_waiting_jobs{node="1",address="10.77.0.1"} 2' in lines
    assert 'openmosix_node_waiting_kept_seconds{node="1",address="10.77.0.1"} 7230.0' in lines
    assert [line for line in lines if 'node="3"' in line] == ['openmosix_node_up{node="3",address="10.77.0.3"} 0']
    lines = metrics_text(WELL, 0, 0).splitlines()
    assert 'openmosix_node_lent{node="2",address="10.77.0.2"} 1' in lines
    assert 'openmosix_node_drained{node="2",address="10.77.0.2"} 0' in lines
    row = {"uid": 7, "home": 1, "node": 2, "moves": 0, "failures": {}, "cpu_s": 0.0, "placed": 40}
    assert 'openmosix_placed_total{user="om",home="1",node="2"} 40\n' in counters_text([row], {7: "om"})


def test_metrics_of_recovery() -> None:
    activity = NodeActivity(recoverable=2, repeat_s=14.0, unrecoverable={"void-socket": 1})
    lines = metrics_text(cluster((node_row(1), activity)), 3, 0).splitlines()
    assert 'openmosix_node_recoverable_jobs{node="1",address="10.77.0.1"} 2' in lines
    assert 'openmosix_node_recovery_repeat_seconds{node="1",address="10.77.0.1"} 14.0' in lines
    assert 'openmosix_node_unrecoverable_jobs{node="1",address="10.77.0.1",why="void-socket"} 1' in lines
    row = {"uid": 7, "home": 1, "node": 2, "moves": 1, "failures": {}, "cpu_s": 0.0, "recovered": 1}
    lines = counters_text([row, row | {"node": 3}], {7: "om"}).splitlines()
    assert {'openmosix_jobs_recovered_total{home="1"} 2', 'openmosix_jobs_lost_total{home="1"} 0'} <= set(lines)


def test_alerts_and_manual_agree_with_the_metrics() -> None:
    known = set(re.findall(r"^# TYPE (\w+)", metrics_text(WELL, 0, 0) + counters_text([], {}), re.MULTILINE))
    manual = (CHECKOUT / "docs/admin/monitoring.md").read_text()
    assert set(re.findall(r"openmosix_\w+", ALERTS)) <= known
    assert [name for name in known if f"`{name.removeprefix('openmosix_')}`" not in manual] == []
    assert set(re.findall(r"alert: (\w+)", ALERTS)) == set(re.findall(r"`(OpenMosix\w+)`", manual))
    assert f'"{"|".join(REFUSALS)}"' in ALERTS


@pytest.mark.parametrize(("names_users", "labels"), [(False, ""), (True, 'user="root",')])
async def test_users_are_named_only_on_request(*, names_users: bool, labels: str) -> None:
    row = {"uid": 0, "home": 1, "node": 2, "moves": 3, "cpu_s": 0.0, "failures": {}}
    client = AsyncMock(request=AsyncMock(return_value={"nodes": {"1": {"rows": [row]}}}))
    route = MetricsRoute(client, names_users=True) if names_users else MetricsRoute(client)
    assert f'openmosix_moves_total{{{labels}home="1",node="2"}} 3\n' in await route._counters()
