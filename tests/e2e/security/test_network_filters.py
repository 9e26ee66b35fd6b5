"""A BPF program that filters the network of a job's cgroup keeps the job at home."""

import shutil
from collections.abc import Iterator

import pytest

from omlab.node import Node
from tests.e2e.conftest import FIRST_POINTS_ONLY, PROGRAMS, PYTHON, ask, migrate, start
from tests.support.clusters import configure, own_cluster, start_daemons, stay
from tests.support.placed_lab import wait_until_placing

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
ECHOES = "sh", "-c", "echo ready; exec cat"
REASON = "confined by a network filter on its cgroup job.service"


@pytest.fixture(scope="module")
def home(run_label: str) -> Iterator[Node]:
    """Its catcher has real-time priority, as on a real machine.  Without that, a program can begin before its check."""
    with own_cluster(2, f"{run_label}-filters", start_daemon=False, real_time=True) as cluster:
        for node in cluster.nodes.values():
            configure(node, FIRST_POINTS_ONLY)
        start_daemons(*cluster.nodes.values())
        stay(*cluster.nodes.values())
        shutil.copy(PROGRAMS / "filtered.py", cluster.nodes[1].path_of("/tmp"))
        wait_until_placing(cluster.nodes[1])
        yield cluster.nodes[1]


@pytest.fixture
def in_slice(home: Node) -> Iterator[list[str]]:
    """The command that runs a job below a slice with a program, without the arguments from HOOK on."""
    top = home.run(["findmnt", "-fnt", "cgroup2", "-o", "TARGET"], check=False).stdout.strip()
    if not top:
        pytest.skip("cgroup v2 is not mounted")
    (service := home.path_of(f"{top}/closed.slice/job.service")).mkdir(parents=True)
    yield [PYTHON, "/tmp/filtered.py", f"{top}/closed.slice"]
    home.wait_for(lambda: not (service / "cgroup.procs").read_text(), "the end of the job")
    service.rmdir()
    service.parent.rmdir()


@pytest.mark.parametrize("program", ["egress 0", "ingress 0", "connect4 0"])
def test_a_job_below_a_filter_does_not_move(home: Node, in_slice: list[str], program: str) -> None:
    with start(home, *in_slice, *program.split(), *ECHOES) as job:
        refusal = home.run(["migrate", str(job.pid), "2"], user="om", check=False)
        assert (refusal.returncode, REASON in refusal.stderr) == (255, True)
        assert ask(job, "after") == "after"


def test_its_programs_do_not_start_on_another_node(home: Node, in_slice: list[str]) -> None:
    ran = home.run([*in_slice, "egress", "0", "mosrun", "-2", "grep", "Seccomp:", "/proc/self/status"])
    assert ran.stdout.split() == ["Seccomp:", "0"]
    home.wait_for(lambda: f"it is {REASON}" in home.run(["mosctl", "decisions"]).stdout, "the reason")
    assert REASON in home.run([*in_slice, "egress", "0", "mosrun", "--wide", "true"]).stderr


@pytest.mark.parametrize("program", ["egress 1", "device 1"])
def test_other_programs_let_it_move(home: Node, in_slice: list[str], program: str) -> None:
    with start(home, *in_slice, *program.split(), *ECHOES) as job:
        migrate(home, job, 2, "om")
        assert ask(job, "away") == "away"
