"""What a process did before it told another is visible to that one."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.mark.parametrize(
    ("deed", "channel"),
    [
        ("flock", "socket"),
        slow("flock", "signal"),
        slow("lockf for reading", "socket"),
        ("close inherited", "file"),
        ("write program", "socket"),
        ("listen", "file"),
        slow("bind", "signal"),
    ],
)
def test_home_is_told_only_after_the_deed(home: Node, deed: str, channel: str) -> None:
    assert home.run([PYTHON, "/tmp/teller.py", deed, channel], user="om").stdout == "0\n"


@pytest.mark.slow
def test_a_timeout_still_ends_before_another_threads_later_deadline(home: Node) -> None:
    """poll has a relative timeout, which pauses during a move; sleep and a lock's timeout wait for an absolute time."""
    with start(home, PYTHON, "/tmp/evaluator.py") as job:
        ask(job, "import threading, time; ended = []; lock = threading.Lock(); lock.acquire()")
        waits = "lambda: select.poll().poll(6000), lambda: time.sleep(6.15), lambda: lock.acquire(timeout=6.15)"
        ask(job, f"waits = [{waits}]; run = lambda n: (waits[n](), ended.append(n)); 0")
        ask(job, "threads = [threading.Thread(target=run, args=(n,)) for n in range(3)]; [t.start() for t in threads]")
        for node in (2, 3, "home"):
            migrate(home, job, node)
        assert ask(job, "[t.join() for t in threads]; ended[0], len(ended)") == "(0, 3)"
