"""System time in calls that any node answers does not keep a process at home; that in calls on files does."""

import subprocess
import sys
import time
from types import SimpleNamespace
from typing import cast

import pytest

from balancer.runs import is_held_for_system_time
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.admin.service import AdminService
from omdiscd.balancing.automatic import Selection
from omdiscd.balancing.facts import ProcessFactsOfHere
from omdiscd.balancing.sampling.sampler import Sampler

pytestmark = pytest.mark.root
ENOUGH_S = 0.7


@pytest.mark.parametrize(
    ("call", "is_held"),
    [
        ("time.process_time()", False),
        ("resource.getrusage(0); os.times(); os.sched_yield()", False),
        ("os.stat('/usr/lib')", True),
        ("time.process_time(); os.close(os.open('/usr/lib', 0))", True),
    ],
)
def test_only_calls_that_home_would_serve_count(call: str, is_held: bool) -> None:
    migration = SimpleNamespace(away=list, guests=list, cantmove=lambda _pid: [])
    administration = SimpleNamespace(processes=SimpleNamespace(rules=lambda _pid: None))
    facts = ProcessFactsOfHere(
        cast(AdminService, administration), cast(MigrationControl, migration), Selection(frozenset({0}))
    )
    with subprocess.Popen([sys.executable, "-S", "-c", f"import os, resource, time\nwhile True: {call}"]) as job:
        try:
            samples = []
            while not samples or samples[0].cpu_s < ENOUGH_S:
                assert job.poll() is None
                time.sleep(0.1)  # the balancer's tick
                samples = [one for one in facts.sample(time.monotonic(), 1, ()) if one.pid == job.pid]
            whole = Sampler().look_at(job.pid, 0.0)
        finally:
            job.kill()
    assert whole is not None
    assert whole.uncounted_s > 0.15 * whole.cpu_s, "by its system time alone, it would stay"
    assert is_held_for_system_time(samples[0]) is is_held, samples[0]
