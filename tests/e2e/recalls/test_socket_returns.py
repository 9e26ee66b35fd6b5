"""A TCP socket that a job has made away comes home in any state.  A replaced connection can leave again."""

import json

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
REFUSED = "near.connect_ex(('127.0.0.1', 1))"
PAIR = "near, far = connected_pair('127.0.0.1')"


@pytest.mark.parametrize(
    ("state", "places", "question", "answer"),
    [
        (f"near = socket.socket(); {REFUSED}", (), REFUSED, "111"),
        (f"{PAIR}; near.send(b'a'); near.shutdown(1)", (2, "home"), "far.recv(9), far.recv(9)", "(b'a', b'')"),
        slow(f"{PAIR}; near.send(b'a'); near.close()", (2, "home"), "far.recv(9), far.recv(9)", "(b'a', b'')"),
    ],
    ids=["refused", "shut", "closed"],
)
def test_it_is_restored_in_place(home: Node, state: str, places: tuple, question: str, answer: str) -> None:
    """`places`: where the job goes after its first return."""
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        assert ask(job, f"{state}; 'made'") == "made"
        assert json.loads(home.run(["migrate", "--json", str(job.pid), "home"]).stdout)["data"]["in_place"]
        for place in places:
            migrate(home, job, place)
        assert ask(job, question) == answer
