"""A daemon finds out by itself which of its links is slow, and keeps young jobs off it."""

import pytest

from tests.support.clusters import ask, own_cluster, start_daemons, wait_for_map

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.mark.slow
def test_a_young_job_stays_for_the_link_and_explain_says_so(run_label: str) -> None:
    with own_cluster(2, f"{run_label}-slow-link", start_daemon=False, quota_percent=100) as cluster:
        home, host = cluster.nodes.values()
        host.delay(50)
        start_daemons(home, host)
        wait_for_map(cluster)
        home.wait_for(lambda: "link.slow node=2" in home.log(), "the measurement of the link")
        spin = ["sh", "-c", "while :; do :; done"]
        with home.popen(spin, user="om") as job, home.popen(spin, user="om") as other:
            try:
                home.wait_for(lambda: "its link is slow" in ask(home, "explain", pid=job.pid)["reason"], "the reason")
            finally:
                job.kill()
                other.kill()
        assert "balancer.move" not in home.log()
