"""`mosctl explain` speaks from the user's node, and names the real cause."""

import re

import pytest

from tests.support.clusters import ask

pytestmark = [pytest.mark.lab, pytest.mark.criu]


def test_a_job_that_is_away_is_explained_from_home(cluster):
    home = cluster.nodes[1]
    with home.popen(["sleep", "600"], user="om") as job:
        home.run(["migrate", str(job.pid), "2"], user="om")
        brief, verbose = (home.run(["mosctl", "explain", str(job.pid), *more]).stdout for more in ([], ["--verbose"]))
        figures = ask(home, "explain", pid=job.pid)["figures"]
        job.kill()
    assert brief.startswith(f"Process {job.pid} runs on node 2, and stays there: it is not using the CPU")
    assert not re.search(r"load \d|\]$", brief, re.MULTILINE)
    assert figures[1].startswith("Node 2 (its host): load ")
    assert f"\nProcess {job.pid} did not run on a CPU of node 2" in verbose
    assert not re.search(r"\bhere\b", verbose)
