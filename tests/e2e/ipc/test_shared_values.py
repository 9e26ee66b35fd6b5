"""Under `mosrun --wide`, a worker that has a multiprocessing.Value stays at home."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, start
from tests.support.tiers import slow
from tests.support.wide_python import AS_IF_WIDE

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.mark.parametrize("method", ["fork", "forkserver", slow("spawn")])
def test_a_worker_stays_before_its_first_use_and_that_of_a_later_pool_leaves(home: Node, method: str) -> None:
    with start(home, *AS_IF_WIDE, PYTHON, "/tmp/shared_values.py", method, user="om") as pools:
        refusal = home.run(["migrate", ask(pools, "with a value"), "2"], check=False)
        assert refusal.returncode == 255
        assert "/dev/shm/pym-" in refusal.stderr
        home.run(["migrate", ask(pools, "without"), "2"])
