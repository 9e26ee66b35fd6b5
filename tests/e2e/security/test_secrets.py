"""A guest's memory does not reach the program or the socket that gets its host's core dumps.

The machine's core_pattern is not changed.  The host sees a file in its place; tests/vm has the kernel's part.
"""

import contextlib
import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
_PATTERN = "/proc/sys/kernel/core_pattern"
_JOB = PYTHON, "/tmp/evaluator.py"
_KERNEL_LIMIT = "[line.split()[4] for line in open('/proc/self/limits') if 'core' in line][0]"


@contextlib.contextmanager
def seeing_pattern(node: Node, pattern: str) -> Iterator[None]:
    node.path_of("/tmp/core-pattern").write_text(pattern)
    node.run(["mount", "--bind", "/tmp/core-pattern", _PATTERN])
    try:
        yield
    finally:
        node.run(["umount", "--lazy", _PATTERN])


@pytest.mark.parametrize("way", ["moved", "moved on", "placed"])
def test_a_guest_dumps_no_core_to_a_program_and_keeps_its_own_limit(cluster: Cluster, home: Node, way: str) -> None:
    launcher = ("mosrun", "-2") if way == "placed" else ()
    with (
        seeing_pattern(cluster.nodes[2], "|/bin/true"),
        start(home, "prlimit", "--core=8192:16384", *launcher, *_JOB, user="om") as job,
    ):
        for node in {"moved": [2], "moved on": [2, 3], "placed": []}[way]:
            migrate(home, job, node)
        assert ask(job, _KERNEL_LIMIT) == "1"
        assert ask(job, "import resource; resource.getrlimit(resource.RLIMIT_CORE)") == "(8192, 16384)"
        assert ask(job, _KERNEL_LIMIT) == "8192"


def test_a_crash_on_such_a_host_ends_the_job_as_at_home(cluster: Cluster, home: Node) -> None:
    with seeing_pattern(cluster.nodes[2], "|/bin/true"), start(home, *_JOB, user="om") as job:
        migrate(home, job, 2)
        assert (ask(job, "os.abort()"), job.wait()) == ("", -signal.SIGABRT)


def test_a_host_whose_cores_go_to_a_socket_takes_no_guest(cluster: Cluster, home: Node) -> None:
    with seeing_pattern(cluster.nodes[2], "@/run/cores"), start(home, *_JOB, user="om") as job:
        assert "core_pattern names a socket" in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        assert ask(job, "1") == "1"
