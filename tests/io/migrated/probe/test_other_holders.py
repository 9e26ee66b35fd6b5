"""The search for other holders ends when its answer is certain, and not before."""

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from migrated.probe.other_holders import held_elsewhere
from migrated.probe.status import children
from migrated.survey.check import survey

POOL = "import multiprocessing\nwith multiprocessing.get_context('fork').Pool(32): print(flush=True); input()"


@pytest.fixture(scope="module")
def pool() -> Iterator[int]:
    with subprocess.Popen([sys.executable, "-c", POOL], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield process.pid
        process.stdin.write(b"\n")


@pytest.mark.root
def test_the_survey_of_a_worker_reads_only_its_own_and_its_parents_descriptors(pool, monkeypatch) -> None:
    worker, read, readlink = max(children(pool)), [], os.readlink

    def counted(path, *, dir_fd=None):
        read.append(path if dir_fd is None else f"{readlink(f'/proc/self/fd/{dir_fd}')}/{path}")
        return readlink(path, dir_fd=dir_fd)

    with monkeypatch.context() as patch:
        patch.setattr(os, "readlink", counted)
        found = survey(worker)
    assert any(entry.is_parted for entry in found.descriptors)
    holders = [path.split("/")[2] for path in map(os.fsdecode, read) if "/fd/" in path]
    assert set(holders) == {str(worker), str(pool)}
    assert holders.count(str(pool)) < len(os.listdir(f"/proc/{pool}/fd"))


def test_a_holder_that_is_no_relative_is_found_beside_the_parent() -> None:
    (shared, _), (passed, _), (own, _) = pipes = [os.pipe() for _ in range(3)]
    links = [os.readlink(f"/proc/self/fd/{fd}") for fd in (shared, passed, own)]
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=(shared, passed, own)) as tree,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=(passed,)),
    ):
        for fd in (*pipes[1], *pipes[2]):
            os.close(fd)
        assert held_elsewhere({tree.pid}, set(links)) == set(links[:2])
    for fd in pipes[0]:
        os.close(fd)
