"""No job dies because its host has less memory than its home."""

import contextlib
import re
import time
from collections.abc import Iterator

import pytest

from migrated.memory.free_memory import RESERVE_BYTES
from migrated.memory.node_memory import MemoryLimit
from omlab.node import Node
from omlab.process import PIPE
from omprotocol.errors import MosixError
from tests.support.clusters import ask, configure, memory_limit, own_cluster, start_daemons, stay, wait_for_map
from tests.support.fault_lab import PYTHON
from tests.support.placed_lab import PATIENT
from tests.support.recovery_lab import guest_shims, outlook

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
HOST_BYTES, JOB_BYTES = 700 << 20, 900 << 20
GROW = f"table = bytearray(b'x') * {JOB_BYTES}"
TABLE_BYTES = 150 << 20
POOL = f"""
import mmap, os
table = mmap.mmap(-1, {TABLE_BYTES}, mmap.{{flags}})
for _ in range({TABLE_BYTES >> 20}):
    table.write(b"a" * (1 << 20))
print(end=".", flush=True)
input()
end, keep_open = os.pipe()
for _ in range(6):
    if not os.fork():
        os.close(keep_open)
        table.find(b"b", 0)
        os.write(1, b".")
        os.read(end, 1)
        os._exit(table[::4096] != b"a" * {TABLE_BYTES // 4096})
input()
os.close(keep_open)
print(sum(os.wait()[1] for _ in range(6)))
"""


@pytest.fixture(scope="module")
def nodes(run_label: str) -> Iterator[tuple[Node, Node]]:
    with own_cluster(2, f"{run_label}-small-host", start_daemon=False, real_time=True) as cluster:
        home, host = cluster.nodes.values()
        memory_limit(host).write_text(str(HOST_BYTES))
        configure(home, PATIENT)
        start_daemons(home, host)
        wait_for_map(cluster)
        stay(home, host)
        yield home, host


@pytest.fixture(autouse=True)
def empty_host(nodes) -> None:
    """A job can end at home before its former host has freed its memory."""
    nodes[1].wait_for(lambda: not guest_shims(nodes[1]), "the end of the last test's guest")


@pytest.fixture
def home(nodes) -> Node:
    return nodes[0]


@contextlib.contextmanager
def waiting(home: Node, script: str, *prefix: str):
    """A Python program that has printed its first line."""
    with home.popen([*prefix, PYTHON, "-c", script], user="om", stdin=PIPE, stdout=PIPE) as process:
        assert process.stdout.read(1)
        yield process


@contextlib.contextmanager
def limited(node: Node, size_bytes: int) -> Iterator[None]:
    before = memory_limit(node).read_text()
    memory_limit(node).write_text(str(size_bytes))
    try:
        yield
    finally:
        memory_limit(node).write_text(before)


def short_of_memory(node: Node) -> contextlib.AbstractContextManager[None]:
    limit = memory_limit(node)
    used_bytes = MemoryLimit(0, limit.parent, 2 if limit.name == "memory.max" else 1).used_bytes
    return limited(node, int(used_bytes) + RESERVE_BYTES * 2 // 3)


def fork_on_host(home: Node, pool) -> None:
    ask(home, "migrate", pid=pool.pid, to=2)
    pool.stdin.write(b"\n")
    pool.stdin.flush()
    assert all(pool.stdout.read(1) for _ in range(6))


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


@pytest.mark.slow
@pytest.mark.parametrize("start", ["", "os.fork() and os._exit(os.wait()[1] != 0)"], ids=["root", "child"])
def test_a_job_that_has_just_grown_waits_until_home_has_room(nodes, start: str) -> None:
    """Home has room for the size in the job's last periodic report, but not for its size now."""
    home, host = nodes
    ballast = f"table = bytearray(b'x') * {JOB_BYTES}; print(flush=True); input()"
    script = f"import os; print(flush=True); input(); {start or 'pass'}; {GROW}; print(len(table))"
    with limited(home, JOB_BYTES + (400 << 20)), waiting(home, script) as job, waiting(home, ballast) as neighbour:
        ask(home, "migrate", pid=job.pid, to=2)
        home.wait_for(lambda: outlook(home, job.pid)["rss_bytes"], "the first report of its size")
        job.stdin.write(b"\n")
        job.stdin.flush()
        host.wait_for(lambda: f"guest.memory_short pid={job.pid} " in host.log(), "the shortage on the host")
        refusal = rf"home.recall_failed pid={job.pid} .* why='it needs \d+ MB, and its home has \d+ MB free'"
        home.wait_for(lambda: re.search(refusal, home.log()), "the reason in home's log")
        time.sleep(3)
        assert outlook(home, job.pid)["where"] == 2
        neighbour.communicate(b"\n")
        assert neighbour.returncode == 0
        assert job.communicate(timeout_s=30)[0] == b"%d\n" % JOB_BYTES


@pytest.mark.slow
def test_a_pool_comes_home_where_its_table_fits_once(nodes) -> None:
    home, host = nodes
    with limited(home, 5 * TABLE_BYTES), waiting(home, POOL.format(flags="MAP_SHARED")) as job:
        fork_on_host(home, job)
        with short_of_memory(host):
            home.wait_for(lambda: f"process.recalled pid={job.pid} " in home.log(), "its return")
        assert job.communicate(b"\n")[0] == b"0\n"


@pytest.mark.slow
def test_a_pool_with_a_private_table_forks_at_home_and_stays_if_its_copies_would_not_fit(home: Node) -> None:
    with limited(home, 5 * TABLE_BYTES), waiting(home, POOL.format(flags="MAP_PRIVATE")) as job:
        fork_on_host(home, job)
        home.wait_for(lambda: re.search(rf"process.recalled pid={job.pid} .*share much memory", home.log()), "the log")
        with pytest.raises(MosixError, match=r"would make \d+ MiB of copies"):
            ask(home, "migrate", pid=job.pid, to=2)
        assert job.communicate(b"\n")[0] == b"0\n"


@pytest.mark.parametrize("start", ["", "os.fork() and os._exit(os.wait()[1] != 0)"], ids=["root", "child"])
def test_a_job_that_does_not_fit_is_refused(home: Node, start: str) -> None:
    with waiting(home, f"import os; {start or 'pass'}; {GROW}; print(flush=True); input()") as process:
        with pytest.raises(MosixError, match=r"it has 9\d\d MB, and node 2 can spare \d+ MB"):
            ask(home, "migrate", pid=process.pid, to=2)
        process.communicate(b"\n")
        assert process.returncode == 0
