"""A job that cannot come home waits, and says why.  The administrator has closed its working directory."""

import contextlib
import re
from collections.abc import Iterator

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON
from tests.support.clusters import configure, own_cluster, start_daemons, wait_for_map
from tests.support.fault_lab import barring
from tests.support.placed_lab import wait_until_placing
from tests.support.shell_screen import PROMPT, Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
NEEDS_HOME = """
import contextlib, os, signal, sys, time
signal.signal(signal.SIGINT, signal.SIG_DFL)  # Python would act on it only after the call
print("ready", os.getpid(), ".", flush=True)
if sys.argv[1:]:
    input()
with contextlib.suppress(PermissionError):  # after it has started anew
    os.chdir("/tmp/barred")
open("/tmp/bar", "w").close()
while os.access("/tmp/barred", os.X_OK):
    time.sleep(0.02)
os.listdir("/run/openmosix/hpc")
"""
REAPS_LATE = """
import ctypes, os, subprocess, sys, time
ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
job = subprocess.Popen(sys.argv[1:])
while (ended := os.waitpid(-1, os.WNOHANG))[0] != job.pid:
    time.sleep(0 if ended[0] else 0.7)
os._exit(os.waitstatus_to_exitcode(ended[1]))
"""
SENDS = """
import socket, subprocess, sys
ours, theirs = socket.socketpair()
job = subprocess.Popen([sys.executable, "/tmp/recalled.py"], stdin=theirs, stdout=subprocess.PIPE)
job.stdout.readline()
subprocess.run(["migrate", str(job.pid), "2"], check=True)
ours.send(b"bar_restore_in_place()\\n")
job.stdout.readline()
socket.send_fds(ours, [b"0\\n"], [0])
job.stdout.readline()
ours.close()
print("status", job.wait())
"""
MAPS = """
import mmap, os, time
print("ready", os.getpid(), ".", flush=True)
input()
os.chdir("/tmp/barred")
with open("/tmp/mapped", "w+b") as file:
    file.truncate(1)
    memory = mmap.mmap(file.fileno(), 1)
open("/tmp/bar", "w").close()
while os.access("/tmp/barred", os.X_OK):
    time.sleep(0.02)
os.system("sleep 99 &")
print("has mapped", flush=True)
input()
"""
NOTICE = (
    "It has to come home because it was about to use the hpc tree, and cannot:"
    " it may no longer enter its working directory /tmp/barred."
)
LOSS = re.compile(r"lost|cannot be reached|waiting_for_host")


def open_the_way(home: Node) -> None:
    home.path_of("/tmp/bar").chmod(0o755)


@pytest.fixture
def barred(home: Node) -> Iterator[None]:
    with barring(home.path_of("/tmp")):
        yield


@pytest.mark.usefixtures("barred")
def test_a_job_without_a_recovery_point_waits_until_it_can_come(home: Node, screen: Screen) -> None:
    """Each attempt leaves a zombie with the orphan's id for a moment.  That must not restart the time limit."""
    home.path_of("/tmp/needs_home.py").write_text(NEEDS_HOME)
    home.path_of("/tmp/reaps_late.py").write_text(REAPS_LATE)
    screen.type(f"{PYTHON} -IS /tmp/reaps_late.py {PYTHON} -IS /tmp/needs_home.py waits; echo status $?\n")
    screen.expect("ready")
    pid = screen.expect(".").split()[0]
    logged = len(home.log())
    home.run(["migrate", pid, "2"])
    screen.type("input voids its point\n")
    screen.expect(f"process {pid} waits on node 2. {NOTICE}")
    assert home.run(["mosctl", "explain", pid]).stdout.startswith(f"Process {pid} waits on node 2. {NOTICE}\n")
    open_the_way(home)
    assert "status 0" in screen.expect(PROMPT)
    assert home.log()[logged:].count("outcome='the job waits'") == 1
    assert not LOSS.search(home.log()[logged:])


@pytest.mark.slow
@pytest.mark.usefixtures("barred")
def test_a_job_that_cannot_receive_a_descriptor_waits(home: Node, screen: Screen) -> None:
    home.path_of("/tmp/sends.py").write_text(SENDS)
    screen.type(f"{PYTHON} -S /tmp/sends.py\n")
    screen.expect("because it was about to receive a descriptor from a process at home, and cannot")
    open_the_way(home)
    assert "status 0" in screen.expect(PROMPT)


@pytest.mark.slow
@pytest.mark.usefixtures("barred")
def test_a_job_for_which_another_user_waits_is_ended(home: Node, screen: Screen) -> None:
    home.path_of("/tmp/maps.py").write_text(MAPS)
    screen.type(f"{PYTHON} -IS /tmp/maps.py; echo status $?\n")
    screen.expect("ready")
    pid = screen.expect(".").split()[0]
    home.run(["migrate", pid, "2"])
    screen.type("input voids its point\n")
    screen.expect("has mapped")
    with home.popen(["cat", "/tmp/mapped"]) as reader:
        screen.expect(f"process {pid} is ended on node 2, since a process of another user waits for it.")
        assert reader.wait() == 0
    assert "status 137" in screen.expect(PROMPT)


@pytest.fixture(scope="module")
def placing(run_label: str) -> Iterator[Node]:
    with own_cluster(2, f"{run_label}-anew", start_daemon=False, real_time=True) as cluster:
        configure(home := cluster.nodes[1], '[balancing]\nplace_at_exec = "all"\n')
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        wait_until_placing(home)
        home.path_of("/tmp/needs_home.py").write_text(NEEDS_HOME)
        yield home


@pytest.mark.slow
def test_a_placed_job_starts_anew_at_home(placing: Node) -> None:
    logged = len(placing.log())
    with barring(placing.path_of("/tmp")), contextlib.closing(Screen(placing, "om")) as screen:
        screen.type(f"mostime mosrun -2 {PYTHON} -IS /tmp/needs_home.py; echo status $?\n")
        shown = screen.expect(NOTICE) + screen.expect("goes on at home") + screen.expect(PROMPT)
    assert "status 0" in shown
    assert "about to use the hpc tree" in shown.partition("mostime: ")[2]
    assert not LOSS.search(shown + placing.log()[logged:])
    assert not list(placing.path_of("/run/openmosix").glob("losses/*"))


@pytest.mark.slow
def test_a_waiting_job_holds_up_no_other_and_is_ended_by_a_signal(placing: Node) -> None:
    """The other job looks up the same name in the same mount."""
    with barring(placing.path_of("/tmp")), contextlib.closing(Screen(placing, "om")) as screen:
        screen.type(f"mosrun -2 {PYTHON} -IS /tmp/needs_home.py waits\n")
        screen.expect("ready")
        screen.type("input voids its point\n")
        screen.expect(NOTICE)
        assert "admin" in placing.run(["mosrun", "-2", "ls", "/run/openmosix/hpc"], user="om").stdout.split()
        screen.type("\x03")
        screen.expect(PROMPT)
        screen.type("echo status $?\n")
        screen.expect("status 130")
