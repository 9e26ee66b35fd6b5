"""The workers of Python's pools move one by one: their semaphores and the pipes that these guard stay at home."""

from __future__ import annotations

import contextlib

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, start
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def where(home: Node, pid: int | str) -> int:
    return int(home.run(["cat", f"/run/openmosix/hpc/pid/{pid}/where"]).stdout)


@pytest.mark.parametrize(
    ("kind", "moves"),
    [
        ("fork", [(0, 2), (1, 3), (0, 3), (1, 0), (1, 2)]),
        slow("spawn", [(0, 2), (0, 0)]),
        slow("forkserver", [(0, 2)]),
        ("futures", [(0, 2)]),
        ("queues", [(0, 2), (1, 2), (0, 3), (1, 0)]),
    ],
)
def test_busy_workers_move_and_no_message_is_damaged(home: Node, kind: str, moves: list[tuple[int, int]]) -> None:
    with contextlib.closing(start(home, PYTHON, "/tmp/pool.py", kind, user="om")) as pool:
        workers = ask(pool, "workers").split()
        for worker, node in moves:
            home.run(["migrate", workers[worker], str(node or "home")], user="om")
            assert ask(pool, "progress") == "yes", home.path_of("/tmp/stderr-om").read_text()
            assert where(home, workers[worker]) == node
        assert ask(pool, "end") == "0 0 0"
