"""Jobs in one foreground process group, like those of `make -j`, move individually."""

import os
import signal

import pytest

from omlab.cluster import Cluster
from omlab.process import PIPE, TERMINAL
from tests.e2e.conftest import PYTHON

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
POLLS_KEYBOARD = """
import os, select, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print(worker := os.fork() or signal.pause(), flush=True)
signal.sigwait([signal.SIGUSR1])
time.sleep(0.5)  # a relay would take the line meanwhile
print(input() if select.select([0], [], [], 10)[0] else "nothing", flush=True)
os.kill(worker, signal.SIGKILL)
"""


def test_one_that_is_away_does_not_keep_the_others_at_home(cluster: Cluster) -> None:
    home = cluster.nodes[1]
    script = "for node in 2 3 2; do sleep 600 & migrate $! $node || status=1; done; kill $(jobs -p); wait; exit $status"
    errors = "/tmp/errors-of-one-terminal"
    with home.popen(["bash", "-c", script], user="om", stdin=TERMINAL, stdout=TERMINAL, stderr=errors) as shell:
        assert shell.wait(120) == 0, home.path_of(errors).read_text()


def test_a_forked_worker_leaves_what_is_typed_to_its_parent(cluster: Cluster) -> None:
    home = cluster.nodes[1]
    with home.popen([PYTHON, "-c", POLLS_KEYBOARD], user="om", stdin=TERMINAL, stdout=PIPE) as parent:
        home.run(["migrate", parent.stdout.readline().strip().decode(), "2"])
        os.write(parent.terminal, b"request\n")
        parent.send_signal(signal.SIGUSR1)
        assert parent.stdout.readline() == b"request\n"
