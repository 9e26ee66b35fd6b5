"""A guest's memory does not reach the program or the socket that gets its host's core dumps.

The machine's core_pattern is not changed.  The host sees a file in its place; tests/vm has the kernel's part.
"""

import contextlib
import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node, NodeProcess
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, migrate, start
from tests.support.placed_lab import is_placed, placed_lab

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
_PATTERN = "/proc/sys/kernel/core_pattern"
_JOB, _LIMITED = (PYTHON, "/tmp/evaluator.py"), ("prlimit", "--core=8192:16384")
_KERNEL_LIMIT = "[line.split()[4] for line in open('/proc/self/limits') if 'core' in line][0]"


@contextlib.contextmanager
def seeing_pattern(node: Node, pattern: str) -> Iterator[None]:
    node.path_of("/tmp/core-pattern").write_text(pattern)
    node.run(["mount", "--bind", "/tmp/core-pattern", _PATTERN])
    try:
        yield
    finally:
        node.run(["umount", "--lazy", _PATTERN])


def has_no_dump_and_its_own_limit(job: NodeProcess) -> bool:
    own_limit = "import resource; resource.getrlimit(resource.RLIMIT_CORE)"
    return [ask(job, line) for line in (_KERNEL_LIMIT, own_limit, _KERNEL_LIMIT)] == ["1", "(8192, 16384)", "8192"]


@pytest.mark.parametrize("hosts", [[2], [2, 3]])
def test_a_guest_dumps_no_core_to_a_program(cluster: Cluster, home: Node, hosts: list[int]) -> None:
    with seeing_pattern(cluster.nodes[2], "|/bin/true"), start(home, *_LIMITED, *_JOB, user="om") as job:
        for node in hosts:
            migrate(home, job, node)
        assert has_no_dump_and_its_own_limit(job)


def test_a_placed_job_dumps_no_core_to_a_program(run_label: str) -> None:
    with placed_lab(f"{run_label}-cores") as lab, seeing_pattern(lab.host, "|/bin/true"):
        lab.home.path_of(_JOB[1]).write_bytes((PROGRAMS / "evaluator.py").read_bytes())
        with start(lab.home, *_LIMITED, "mosrun", "-2", *_JOB, user="om") as job:
            assert is_placed(lab.home, job.pid)
            assert has_no_dump_and_its_own_limit(job)


def test_a_crash_on_such_a_host_ends_the_job_as_at_home(cluster: Cluster, home: Node) -> None:
    with seeing_pattern(cluster.nodes[2], "|/bin/true"), start(home, *_JOB, user="om") as job:
        migrate(home, job, 2)
        assert (ask(job, "os.abort()"), job.wait()) == ("", -signal.SIGABRT)


def test_a_host_whose_cores_go_to_a_socket_takes_no_guest(cluster: Cluster, home: Node) -> None:
    with seeing_pattern(cluster.nodes[2], "@/run/cores"), start(home, *_JOB, user="om") as job:
        assert "core_pattern names a socket" in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        assert ask(job, "1") == "1"
