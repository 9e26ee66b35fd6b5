"""A build does not get slower with more hosts or a larger -j.  The model has no noise, but the last jobs decide."""

import functools

import pytest

from tests.sim.build_model import Build

FILES, JOB_S = 272, 0.4
LAST_JOBS = 1.1


@functools.cache
def build(nodes: int, width: int) -> Build:
    return Build(nodes, width, FILES, JOB_S)


@pytest.mark.parametrize("nodes", [8, 24])
def test_a_larger_j_only_makes_the_queue_longer(nodes: int) -> None:
    wide = build(nodes, 200)
    assert wide.seconds <= LAST_JOBS * build(nodes, 2 * nodes).seconds
    assert wide.most_at_home <= 2
    assert wide.late_starts == 0


def test_hosts_that_home_cannot_serve_get_no_link() -> None:
    assert build(24, 200).seconds <= 0.7 * build(8, 200).seconds
    assert build(64, 200).seconds <= LAST_JOBS * build(24, 200).seconds
    assert len(build(64, 200).linked) <= 24


def test_the_model_shows_the_collapse_without_a_queue() -> None:
    unqueued = Build(24, 48, FILES, JOB_S, is_queued=False)
    assert unqueued.late_starts > 0
    assert unqueued.seconds > 1.5 * build(24, 48).seconds
