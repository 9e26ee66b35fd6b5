"""A job that cannot come home is ended with a notice.  A vfork that reopens a deleted file cannot be undone."""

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
import os, sys, tempfile
print("ready", os.getpid(), ".", flush=True)
if sys.argv[1:]:
    input()
deleted, name = tempfile.mkstemp()
os.unlink(name)
paths = f"/proc/self/fd/{deleted}", "/run/openmosix/hpc/admin"
actions = [(os.POSIX_SPAWN_OPEN, fd, path, os.O_RDONLY, 0) for fd, path in enumerate(paths, 8)]
os.waitpid(os.posix_spawn("/bin/true", ["true"], {}, file_actions=actions), 0)
"""
SENDS = """
import socket, subprocess, sys
ours, theirs = socket.socketpair()
job = subprocess.Popen([sys.executable, "/tmp/recalled.py"], stdin=theirs, stdout=subprocess.PIPE)
job.stdout.readline()
subprocess.run(["migrate", str(job.pid), "2"], check=True)
ours.send(b"bar_the_way_home()\\n")
job.stdout.readline()
socket.send_fds(ours, [b"0\\n"], [0])
print("status", job.wait())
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
def test_a_job_that_cannot_receive_a_descriptor_is_ended(home: Node, screen: Screen) -> None:
    home.path_of("/tmp/sends.py").write_text(SENDS)
    screen.type(f"{PYTHON} -S /tmp/sends.py\n")
    screen.expect("because it was about to receive a descriptor from a process at home, and could not")
    assert "status -9" in screen.expect(PROMPT)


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
