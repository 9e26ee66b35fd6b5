"""`mosctl explain` speaks from the user's node, and names the real cause."""

import re
from functools import partial

import pytest

from tests.support.clusters import ask

pytestmark = [pytest.mark.lab, pytest.mark.criu]


def test_a_job_that_is_away_is_explained_from_home(cluster):
    home = cluster.nodes[1]
    with home.popen(["sleep", "600"], user="om") as job:
        explained = partial(ask, home, "explain", pid=job.pid)
        home.run(["migrate", str(job.pid), "2"], user="om")
        reason = home.wait_for(lambda: (why := explained()["reason"]) != "it has only just arrived" and why, "a tick")
        brief, verbose = (home.run(["mosctl", "explain", str(job.pid), *more]).stdout for more in ([], ["--verbose"]))
        figures = explained()["figures"]
        job.kill()
    assert "it belongs to the system" not in reason
    assert brief.startswith(f"Process {job.pid} runs on node 2, and stays there: it ")
    assert not re.search(r"load \d|\]$", brief, re.MULTILINE)
    assert figures[1].startswith("Node 2 (its host): load ")
    assert f"\nProcess {job.pid} " in verbose
    assert not re.search(r"\bhere\b", verbose)


def test_a_host_that_has_lost_a_device_says_so(cluster):
    home, host = cluster.nodes[1], cluster.nodes[2]
    with home.popen(["sleep", "600"], user="om") as job:
        host.run(["mv", "/dev/fuse", "/dev/fuse.away"])
        try:
            refused = home.run(["migrate", str(job.pid), "2"], check=False)
        finally:
            host.run(["mv", "/dev/fuse.away", "/dev/fuse"])
            job.kill()
    assert "/dev/fuse is missing" in refused.stderr
