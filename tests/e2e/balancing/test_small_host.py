"""No job dies because its host has less memory than its home."""

import contextlib
from collections.abc import Iterator

import pytest

from omlab.node import Node
from omlab.process import PIPE
from omprotocol.errors import MosixError
from tests.support.clusters import ask, configure, own_cluster, start_daemons, stay, wait_for_map
from tests.support.fault_lab import PYTHON
from tests.support.placed_lab import PATIENT
from tests.support.recovery_lab import outlook

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
HOST_BYTES, JOB_BYTES = 700 << 20, 900 << 20
GROW = f"table = bytearray(b'x') * {JOB_BYTES}"


@pytest.fixture(scope="module")
def home(run_label: str) -> Iterator[Node]:
    with own_cluster(2, f"{run_label}-small-host", start_daemon=False, real_time=True) as cluster:
        home, host = cluster.nodes.values()
        version_1 = host.path_of("/sys/fs/cgroup/memory/memory.limit_in_bytes")
        (version_1 if version_1.exists() else host.path_of("/sys/fs/cgroup/memory.max")).write_text(str(HOST_BYTES))
        configure(home, PATIENT)
        start_daemons(home, host)
        wait_for_map(cluster)
        stay(home, host)
        yield home


@contextlib.contextmanager
def waiting(home: Node, script: str, *prefix: str):
    """A Python program that has printed its first line."""
    with home.popen([*prefix, PYTHON, "-c", script], user="om", stdin=PIPE, stdout=PIPE) as process:
        assert process.stdout.read(1)
        yield process


def test_a_moved_job_that_grows_at_once_comes_home(home: Node) -> None:
    with waiting(home, f"print(flush=True); input(); {GROW}; print(len(table))") as process:
        ask(home, "migrate", pid=process.pid, to=2)
        assert process.communicate(b"\n")[0] == b"%d\n" % JOB_BYTES
    assert f"process.recalled pid={process.pid} why='its host was running out of memory'" in home.log()


@pytest.mark.slow
def test_a_job_of_mosrun_that_grows_at_once_comes_home_and_stays(home: Node) -> None:
    """It is placed, unless the machine is too busy for that."""
    with waiting(home, f"print(flush=True); input(); {GROW}; print(len(table))", "mosrun", "-2") as process:
        home.wait_for(lambda: outlook(home, process.pid)["where"] == 2, "its start on the host")
        assert process.communicate(b"\n")[0] == b"%d\n" % JOB_BYTES
    assert f"process.recalled pid={process.pid} why='its host was running out of memory'" in home.log()


def test_a_job_that_does_not_fit_is_refused(home: Node) -> None:
    with waiting(home, f"{GROW}; print(flush=True); input()") as process:
        with pytest.raises(MosixError, match=r"it has 9\d\d MB, and node 2 can spare \d+ MB"):
            ask(home, "migrate", pid=process.pid, to=2)
        process.communicate(b"\n")
        assert process.returncode == 0
