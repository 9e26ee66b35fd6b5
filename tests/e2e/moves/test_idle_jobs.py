"""The shims of a job that waits seldom wake up, and notice what they would notice of a busy one."""

import os
import time

import pytest

from migrated.core.lease import RENEW_S
from migrated.memory.free_memory import HostMemory
from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.switch_events import require_switch_events

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
WAKE_UPS_PER_S = 4
"""Of both shims.  One more is left for the other helpers."""


def test_an_idle_job_wakes_few_shims_and_then_sees_a_new_mapping(cluster: Cluster, home: Node) -> None:
    require_switch_events()
    with (
        start(home, PYTHON, "/tmp/mapper.py", user="om") as job,
        start(home, PYTHON, "/tmp/mapper.py", user="om") as writer,
    ):
        migrate(home, job, 2)
        titles = {home: f"om-home for PID {job.pid}", cluster.nodes[2]: f"om-guest for PID {job.pid} of node 1"}
        shims = [
            node.path_of(f"/proc/{int(node.run(['pgrep', '-oxf', title]).stdout)}") for node, title in titles.items()
        ]

        def wake_ups() -> int:
            texts = [status.read_text() for shim in shims for status in shim.glob("task/*/status")]
            return sum(int(text.partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for text in texts)

        def are_quiet() -> bool:
            for_memory = 1 / HostMemory().look(os.getpid())[1]  # more often on a machine that has little free
            began_s, before = time.monotonic(), wake_ups()
            time.sleep(RENEW_S)
            return wake_ups() - before <= (WAKE_UPS_PER_S + for_memory) * (time.monotonic() - began_s)

        home.wait_for(are_quiet, "the shims to stop polling")
        ask(writer, "(memory := mapped('/tmp/mapped-while-idle')).write(b'1')")
        assert ask(job, "os.pread(fd := opened('/tmp/mapped-while-idle', os.O_RDONLY), 1, 0)") == "b'1'"
        where = ["cat", f"/run/openmosix/hpc/pid/{job.pid}/where"]
        home.wait_for(lambda: int(home.run(where).stdout) == 0, "the reader at home")
