"""A host fetches a large file once for all jobs of a user, and never takes a changed file for the old."""

import contextlib
import hashlib
import mmap
import os
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, read_line, start
from tests.support.disks import empty_disk
from tests.support.traffic import sent_bytes

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SIZE = 20_000_001
DIGEST = "hashlib.file_digest(open('/tmp/large-input', 'rb'), 'md5').hexdigest()"
CACHE = "/var/lib/openmosix/cache"


@pytest.fixture
def data(home: Node) -> Iterator[bytes]:
    (path := home.path_of("/tmp/large-input")).write_bytes(contents := os.urandom(SIZE))
    yield contents
    path.unlink()


@contextlib.contextmanager
def reader(home: Node, user: str | None = "om") -> Iterator[NodeProcess]:
    with start(home, PYTHON, "/tmp/evaluator.py", user=user) as job:
        home.run(["migrate", ask(job, "import hashlib; os.getpid()"), "2"])
        yield job


def test_jobs_that_read_at_once_or_later_share_one_transfer_unless_their_users_differ(home: Node, data: bytes) -> None:
    with reader(home) as first, reader(home) as second, reader(home) as late, reader(home, None) as of_root:
        before, digest = sent_bytes(home), hashlib.md5(data).hexdigest()
        os.write(first.stdin.fileno(), f"{DIGEST}\n".encode())
        assert ask(second, DIGEST) == read_line(first) == ask(late, DIGEST) == digest
        assert round((sent_bytes(home) - before) / SIZE) == 1
        assert ask(of_root, DIGEST) == digest
        assert round((sent_bytes(home) - before) / SIZE) == 2
        home.path_of("/tmp/large-input").chmod(0o600)
        assert "Permission denied" in ask(late, DIGEST)


def test_neither_a_change_that_leaves_the_times_nor_a_damaged_cache_shows(cluster: Cluster, data: bytes) -> None:
    home, cache = cluster.nodes[1], cluster.nodes[2].path_of(CACHE)
    with reader(home) as first, reader(home) as second:
        known = set(cache.iterdir())
        assert ask(first, DIGEST) == hashlib.md5(data).hexdigest()
        (cached,) = (path for path in set(cache.iterdir()) - known if path.stat().st_size > SIZE)
        assert data[:64] not in cached.read_bytes()
        assert not (cache.stat().st_mode | cached.stat().st_mode) & 0o077
        with cached.open("r+b") as file:
            file.write(b"damage")
        with home.path_of("/tmp/large-input").open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
            memory[SIZE // 2] ^= 1  # on a tmpfs, a store to a page that was read first changes no time
            digest = hashlib.md5(memory).hexdigest()
        assert ask(second, DIGEST) == digest


@pytest.mark.slow
@pytest.mark.needs("fsfreeze")
def test_a_job_reads_and_comes_home_while_the_disk_of_the_cache_stands(cluster: Cluster, data: bytes) -> None:
    home, host = cluster.nodes[1], cluster.nodes[2]
    with contextlib.ExitStack() as undo:
        with empty_disk("ext4") as device:
            number = os.stat(device).st_rdev
            host.run(["mknod", "/dev/cache-disk", "b", str(os.major(number)), str(os.minor(number))])
            undo.callback(host.path_of("/dev/cache-disk").unlink)
            host.run(["mount", "/dev/cache-disk", CACHE])
            undo.callback(host.run, ["umount", "--lazy", CACHE])
        job = undo.enter_context(reader(home))
        host.run(["fsfreeze", "--freeze", CACHE])
        undo.callback(host.run, ["fsfreeze", "--unfreeze", CACHE])
        assert ask(job, DIGEST) == hashlib.md5(data).hexdigest()
        assert f"for PID {job.pid} " in _guest_shims(host)
        home.run(["migrate", str(job.pid), "home"])
        host.wait_for(lambda: f"for PID {job.pid} " not in _guest_shims(host), "the end of the guest shim")
        home.run(["migrate", str(job.pid), "2"])
        assert ask(job, DIGEST) == hashlib.md5(data).hexdigest()


def _guest_shims(host: Node) -> str:
    return host.run(["pgrep", "--list-full", "^om-guest$"], check=False).stdout
