"""A deputy becomes the program that its body has started, where no user namespace can be created."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.core.errors import InPlaceRestoreFailed
from migrated.deputy.create import make_deputies
from migrated.deputy.fanotify import OPEN_EXEC_PERM, FanotifyGroup
from migrated.inplace.restore_process import InPlaceRestore
from migrated.inplace.snapshot import BodySnapshot
from migrated.probe.maps import read_status
from tests.support.interpreter import PYTHON

pytestmark = pytest.mark.root

ORIGINAL = """
import ctypes, fcntl, os, signal, sys, threading
program, *uids = sys.argv[1:]
unshare = lambda: ctypes.CDLL(None).unshare(0x1000_0000)
assert unshare() == 0
print("unshared", flush=True), os.read(0, 1)
with open("/proc/sys/user/max_user_namespaces", "w") as limit:  # of the new namespace only
    limit.write("0")
os.setresuid(*map(int, uids))
assert unshare() == -1
os.set_inheritable(locked := os.open(program + ".lock", os.O_RDWR), True), fcntl.lockf(locked, fcntl.LOCK_EX)
os.open("/dev/null", os.O_RDONLY)
if not os.fork():
    os.seteuid(os.getresuid()[2])
    os.execv(program, ["sh", "-pc", 'echo $$; while read line; do eval "$line"; done'])
threading.Thread(target=signal.pause).start(), signal.pause()
"""


class Job:
    """A Python process with two threads, a lock and a close-on-exec descriptor.  Its body has started a shell."""

    def __init__(self, process: subprocess.Popen[str], program: Path) -> None:
        self.process, self.pid, self.program = process, process.pid, program
        assert process.stdout is not None
        assert process.stdout.readline() == "unshared\n"
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{self.pid}/{name}").write_text("0 0 65536")
        body = int(self.ask(""))
        self.uids = read_status(body)["Uid"]
        snapshot = BodySnapshot(body)
        self.state, self.pages = snapshot.state, list(snapshot.pages())
        snapshot.release(kill=True)
        self.state.threads[0].tid = self.state.pid = self.pid
        self.deputy = make_deputies([self.pid], None)[self.pid]

    def ask(self, line: str) -> str:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        print(line, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    @contextlib.contextmanager
    def restoring(self) -> Iterator[InPlaceRestore]:
        restore = InPlaceRestore(self.pid, self.deputy, self.state)
        assert restore.plan() == []
        try:
            restore.begin()
            yield restore
        finally:
            restore.abort()

    def come_home(self) -> None:
        with self.restoring() as restore:
            for address, data in self.pages:
                restore.write_pages(address, data)
            restore.finish()
        assert self.ask("echo $((6 * 7))") == "42"
        assert os.readlink(f"/proc/{self.pid}/exe") == str(self.program)
        assert read_status(self.pid)["Uid"] == self.uids
        assert f" WRITE {self.pid} " in Path("/proc/locks").read_text()


@contextlib.contextmanager
def job_away(uids: str = "1234 1234 1234") -> Iterator[Job]:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:  # /tmp may be nosuid
        os.chmod(directory, 0o755)
        program = Path(shutil.copy("/bin/sh", directory))
        (lock := program.with_suffix(".lock")).touch()
        lock.chmod(0o666)
        command = [PYTHON, "-ISc", ORIGINAL, str(program), *uids.split()]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, cwd="/", process_group=0) as process:
            try:
                yield Job(process, program)
            finally:
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("uids", ["1234 1234 1234", "0 0 0", "1234 1234 0", "1234 7 0", "1234 1234 7"])
def test_it_comes_home_with_the_exe_link_and_the_ids_of_its_body(uids: str) -> None:
    with job_away(uids) as job:
        job.come_home()


def test_it_gains_nothing_from_a_program_that_has_become_set_user_id() -> None:
    with job_away() as job:
        job.program.chmod(0o4755)
        with job.restoring():
            status = read_status(job.pid)
            assert (status["Uid"].split(), int(status["CapPrm"], 16)) == (["1234"] * 4, 0)
        job.come_home()


def test_it_is_a_deputy_again_after_an_abort() -> None:
    def descriptors() -> dict[str, str]:
        return {info.name: info.read_text() for info in Path(f"/proc/{job.pid}/fdinfo").iterdir()}

    with job_away() as job:
        before = descriptors(), read_status(job.pid)["Name"]
        with job.restoring():
            assert os.readlink(f"/proc/{job.pid}/exe") == str(job.program)
        assert (descriptors(), read_status(job.pid)["Name"]) == before
        job.come_home()


def test_it_survives_a_program_that_fails_halfway_through_the_exec() -> None:
    with job_away() as job:
        image, times = job.program.read_bytes(), job.program.stat()

        def replace_with(content: bytes) -> None:
            job.program.write_bytes(content)
            os.utime(job.program, ns=(times.st_atime_ns, times.st_mtime_ns))

        headers = range(64, 64 + 56 * image[56], 56)
        size_in_memory = 40 + next(at for at in headers if image[at : at + 4] == b"\1\0\0\0")  # of the first PT_LOAD
        replace_with(image[:size_in_memory] + bytes(8) + image[size_in_memory + 8 :])
        with pytest.raises(InPlaceRestoreFailed, match="EXECVEAT"), job.restoring():
            pass
        replace_with(image)
        job.come_home()


def test_the_exec_does_not_wait_for_the_shim_that_watches_the_file() -> None:
    with job_away() as job, contextlib.closing(FanotifyGroup()) as group:
        with job.program.open() as file:
            group.mark(file.fileno(), OPEN_EXEC_PERM)
        job.come_home()
        assert group.next_event() is None
