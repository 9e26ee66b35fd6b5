"""Output that is held for a recovery point is overtaken only if its reader cannot notice that."""

import shutil

import pytest

from tests.e2e.conftest import PYTHON
from tests.e2e.order.table import PROGRAM
from tests.support.clusters import configure, own_cluster, start_daemons, wait_for_map

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.fixture(scope="module")
def home(run_label):
    with own_cluster(2, f"{run_label}-held", start_daemon=False, real_time=True) as cluster:
        for node in cluster.nodes.values():
            configure(node, '[balancing]\npolicy = "none"\n[migration]\npoint_share = 0.001\n')
        shutil.copy(PROGRAM / "held.py", cluster.nodes[1].path_of("/tmp"))
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        yield cluster.nodes[1]


@pytest.mark.parametrize("turn", ["contents", "terminal"])
@pytest.mark.parametrize(
    ("reader", "expected"), [("polls", "passed on"), ("handler", "passed on"), ("blocks", "held, then 50 at once")]
)
def test_output_stays_held_only_for_a_reader_that_can_only_wait(home, reader, turn, expected):
    assert home.run([PYTHON, "-S", "/tmp/held.py", reader, turn], user="om").stdout == f"{expected}\n"
