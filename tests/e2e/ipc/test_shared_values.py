"""Under `mosrun --wide`, home reads and writes a multiprocessing.Value or Array for a worker that is away."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, start
from tests.e2e.ipc.test_shared_descriptors import IS_AWAY
from tests.support.tiers import slow
from tests.support.wide_python import AS_IF_WIDE

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
STATE = "count.value, numbers[:6], numbers[-3:], text.raw, text.value, point.x, point.y"
SERVED = (
    "count.value = 2**32 + 7",
    "count.value = 'seven'",
    "numbers[-1] = numbers[1] / 4",
    "numbers[2:4] = 20, 30",
    "numbers[2:4] = [1]",
    "numbers[4:4] = numbers[5:1]",
    "numbers[3000]",
    "numbers['a'] = 1",
    "text.value = b'xy'",
    "text.raw = b'123'",
    "text.value = b'ABCDEF'",
    "text.value = b'too long'",
    "text[1:3] = text[0] + b'-'",
    "point.y -= 5",
)


@contextlib.contextmanager
def worker_away(home: Node, method: str = "fork") -> Iterator[NodeProcess]:
    with start(home, *AS_IF_WIDE, PYTHON, "/tmp/shared_values.py", method, user="om") as pool:
        home.run(["migrate", ask(pool, f"worker {STATE}; os.getpid()"), "2"])
        yield pool


@pytest.mark.parametrize("method", ["fork", "forkserver", slow("spawn")])
def test_reads_writes_and_errors_are_those_of_the_library(home: Node, method: str) -> None:
    with start(home, PYTHON, "/tmp/shared_values.py", method, user="om") as plain, worker_away(home, method) as wide:
        for code in SERVED:
            for line in (f"worker {code}; 0", "parent add(1)", f"worker {STATE}", f"parent {STATE}"):
                assert ask(wide, line) == ask(plain, line), code
            assert ask(wide, f"worker {IS_AWAY}") == "True", code


@pytest.mark.parametrize(
    ("use", "result"),
    [("numbers.get_obj()[7]", "7.0"), slow("point.flags", "3"), slow("numbers[:4:2] = 8, 9; numbers[2]", "9.0")],
)
def test_any_other_access_takes_place_at_home(home: Node, use: str, result: str) -> None:
    with worker_away(home) as pool:
        assert ask(pool, f"worker {use}, {IS_AWAY}") == f"({result}, False)"


def test_a_worker_that_uses_them_too_often_comes_home_with_an_exact_count(home: Node) -> None:
    with worker_away(home) as pool:
        assert ask(pool, f"worker add(20), {IS_AWAY}") == "(None, True)"
        home.run(["migrate", pid := ask(pool, "worker os.getpid()"), "3"])
        assert ask(pool, f"worker add(20), {IS_AWAY}") == "(None, True)"
        assert ask(pool, f"worker add(50_000), {IS_AWAY}") == "(None, False)"
        assert ask(pool, "parent count.value") == "50040"
        home.wait_for(lambda: "too many reads" in home.run(["mosctl", "explain", pid]).stdout, "the explanation")
