"""Validation of a jail's specification, and the choice of PIDs for helpers and for children forked on the host."""

import json
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from migrated.jail.spec import JailSpec
from migrated.linux import fork_with_pid

GOOD = {"mid": "0123abcd", "pid": 7, "ppid": 1, "pgid": 7, "sid": 7, "work_dir": "/w", "images_dir": "/i"}


def test_a_specification_survives_a_json_round_trip() -> None:
    spec = JailSpec(**GOOD, groups=[4, 20])  # type: ignore[arg-type]
    spec.check()
    assert msgspec.json.decode(json.dumps(msgspec.to_builtins(spec)), type=JailSpec) == spec


@pytest.mark.parametrize(
    "bad",
    [
        {"mid": "../../etc"},
        {"mid": ""},
        {"pid": 1},
        {"ppid": -1},
    ],
)
def test_invalid_values_are_refused(bad: dict[str, object]) -> None:
    with pytest.raises(ValueError):
        JailSpec(**(GOOD | bad)).check()  # type: ignore[arg-type]


def test_an_unknown_root_is_refused() -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(GOOD | {"root": "anywhere"}, JailSpec)


@given(st.sets(st.integers(1, 5000)), st.integers(5400, 6000))
@settings(derandomize=True, deadline=None)
def test_helpers_get_unused_pids(taken: set[int], limit: int) -> None:
    start = fork_with_pid.free_run(taken, limit)
    assert not taken & set(range(start, start + fork_with_pid.HELPER_RUN))
    assert 400 <= start <= limit - fork_with_pid.HELPER_RUN


@given(st.integers(300, 32767), st.integers(1, 200))
@settings(derandomize=True, deadline=None)
def test_children_forked_on_the_host_get_pids_far_from_those_of_the_tree(first: int, processes: int) -> None:
    tree = set(range(first, min(first + processes, 32768)))
    start = fork_with_pid.free_run(tree, 32768)
    assert min(abs(start - one) for one in tree) > 7000


def test_helpers_fit_into_the_only_gap() -> None:
    assert fork_with_pid.free_run(set(range(400, 32768)) - set(range(500, 565)), 32768) == 500
    assert fork_with_pid.free_run(set(range(464, 32768)), 32768) == 400


def test_pids_for_children_forked_on_the_host_are_unused_at_home() -> None:
    unused = fork_with_pid.unused_pid_range()
    assert len(unused) >= fork_with_pid.HELPER_RUN
    assert not [path for path in Path("/proc").glob("[0-9]*") if int(path.name) in unused]
