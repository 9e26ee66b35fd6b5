"""A job that cannot come home is ended with a notice.  A vfork that shares descriptors cannot be undone."""

from __future__ import annotations

import contextlib

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON
from tests.support.clusters import configure, own_cluster, start_daemons, wait_for_map
from tests.support.placed_lab import wait_until_placing
from tests.support.shell_screen import PROMPT, Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SPAWNS = """
import ctypes, os, sys
print("ready", os.getpid(), ".", flush=True)
if sys.argv[1:]:
    input()
libc, stack = ctypes.CDLL(None), ctypes.create_string_buffer(1 << 16)
CLONE_VM, CLONE_FILES, CLONE_VFORK, SIGCHLD = 0x100, 0x400, 0x4000, 17
top, flags = ctypes.byref(stack, len(stack)), CLONE_VM | CLONE_FILES | CLONE_VFORK | SIGCHLD
os.waitpid(libc.clone(libc.chdir, top, flags, b"/run/openmosix/hpc/admin"), 0)
"""
NOTICE = (
    "It had to come home because it was about to use the hpc tree, and could not:"
    " a child of it has not yet begun its own program."
)


def test_a_job_without_a_recovery_point_is_killed(home: Node, screen: Screen) -> None:
    home.path_of("/tmp/spawns.py").write_text(SPAWNS)
    screen.type(f"{PYTHON} -IS /tmp/spawns.py waits; echo status $?\n")
    screen.expect("ready")
    pid = screen.expect(".").split()[0]
    home.run(["migrate", pid, "2"])
    screen.type("input voids its point\n")
    screen.expect(f"process {pid} is ended on node 2. {NOTICE}")
    assert "status 137" in screen.expect(PROMPT)
    assert "outcome='the job is ended on its host'" in home.log()


@pytest.mark.slow
def test_a_placed_job_starts_anew_at_home(run_label: str) -> None:
    with own_cluster(2, f"{run_label}-anew", start_daemon=False, real_time=True) as cluster:
        configure(home := cluster.nodes[1], '[balancing]\nplace_at_exec = "all"\n')
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        wait_until_placing(home)
        home.path_of("/tmp/spawns.py").write_text(SPAWNS)
        with contextlib.closing(Screen(home, "om")) as screen:
            screen.type(f"mosrun -2 {PYTHON} -IS /tmp/spawns.py; echo status $?\n")
            screen.expect(NOTICE)
            screen.expect("goes on at home")
            assert "status 0" in screen.expect(PROMPT)
