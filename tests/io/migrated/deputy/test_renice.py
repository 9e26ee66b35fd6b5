"""A hard limit that is raised on a deputy is not passed on, and is kept by a return.

Raising one needs CAP_SYS_RESOURCE.  So the watch is told that the body has a lower one instead.
"""

import os
import resource
from types import SimpleNamespace

from migrated.deputy.renice import SettingsWatch
from migrated.probe.sched_attributes import SchedulerSettings
from migrated.ptrace.fd_state import read_limits


def test_a_raised_hard_limit_needs_home_and_is_not_cut() -> None:
    pid, limits = os.getpid(), read_limits(os.getpid())
    of_body = limits | {resource.RLIMIT_NOFILE: (10, 10)}
    watch = SettingsWatch(lambda: [pid])
    watch.begin(pid, SchedulerSettings(os.nice(0), limits=of_body))
    for _ in range(2):
        assert (watch.changes(), watch.needs_home) == ({}, True)
    state = SimpleNamespace(pid=pid, limits=of_body, threads=[SimpleNamespace(nice=os.nice(0))])
    watch.keep_in([state])
    assert state.limits == {}  # the restore leaves those of the deputy
