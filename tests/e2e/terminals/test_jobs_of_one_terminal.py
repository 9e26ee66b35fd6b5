"""Jobs in one foreground process group, like those of `make -j`, move individually."""

import pytest

from omlab.cluster import Cluster
from omlab.process import TERMINAL

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def test_one_that_is_away_does_not_keep_the_others_at_home(cluster: Cluster) -> None:
    home = cluster.nodes[1]
    script = "for node in 2 3 2; do sleep 600 & migrate $! $node || status=1; done; kill $(jobs -p); wait; exit $status"
    errors = "/tmp/errors-of-one-terminal"
    with home.popen(["bash", "-c", script], user="om", stdin=TERMINAL, stdout=TERMINAL, stderr=errors) as shell:
        assert shell.wait(120) == 0, home.path_of(errors).read_text()
