"""The fence for files, behind a real mount."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from migrated.mfs.client.job_roots import JobRoots
from migrated.mfs.protocol.job_slots import JOB_SLOTS
from migrated.mfs.protocol.root_mark import is_roots
from migrated.mfs.server.undo.fence import SOLE_JOB, UNKNOWN_JOB, FileFence
from tests.support.mfs_lab import AWAY, HOME, in_lab, mounted

THREADS = """
import os, threading
thread = threading.Thread(target=input)
thread.start()
if not (child := os.fork()):
    os.read(os.pipe()[0], 1)
print(os.getpid(), thread.native_id, child, flush=True)
thread.join()
"""


@pytest.mark.root
@pytest.mark.fuse
def test_nothing_is_changed_behind_the_fence(tmp_path: Path) -> None:
    def work() -> None:
        fence = FileFence()
        with mounted(fence=fence), (AWAY / "open").open("wb", buffering=0) as file:
            (AWAY / "result").write_text("kept")
            fence.close(SOLE_JOB)
            for change in (lambda: os.pwrite(file.fileno(), b"late", 0), lambda: os.fchmod(file.fileno(), 0)):
                with pytest.raises(OSError, match=os.strerror(errno.EIO)):
                    change()
        assert {path.name: path.read_text() for path in HOME.iterdir()} == {"open": "", "result": "kept"}

    in_lab(tmp_path, work)


def test_a_change_by_a_root_whose_deputy_has_ended_closes_the_fence_for_its_children() -> None:
    fence = FileFence()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as deputy:
        fence.add(7, deputy.pid)
        assert fence.admits(7, changes=True, is_roots=True)
        deputy.kill()
        os.waitid(os.P_PID, deputy.pid, os.WEXITED | os.WNOWAIT)
        assert fence.admits(7, changes=True)
        assert not fence.admits(7, changes=True, is_roots=True)
    assert not fence.admits(7, changes=True)
    assert not fence.admits(UNKNOWN_JOB, changes=True)
    assert fence.admits(8, changes=True)
    assert fence.admits(7 + JOB_SLOTS, changes=True)


@pytest.mark.root
def test_the_proxy_marks_every_thread_of_a_root_and_no_child() -> None:
    command = ["unshare", "--pid", "--fork", sys.executable, "-IS", "-W", "ignore", "-c", THREADS]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as jail:
        threads, roots = list(map(int, jail.stdout.readline().split())), JobRoots()
        roots.add(int(Path(f"/proc/{jail.pid}/task/{jail.pid}/children").read_text()), job=3)
        requests = [memoryview(bytearray(40)) for _ in threads]
        for request, thread in zip(requests, threads, strict=True):
            roots.mark(request, thread, job=3)
        jail.communicate(b"\n")
    assert list(map(is_roots, requests)) == [True, True, False]
