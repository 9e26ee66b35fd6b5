"""A deputy becomes the program that its body has started, where no user namespace can be created."""

import contextlib
import mmap
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from migrated.core.errors import InPlaceRestoreFailed, ProcessGone
from migrated.core.x86 import Call
from migrated.deputy.create import make_deputies
from migrated.deputy.fanotify import OPEN_EXEC_PERM, FanotifyGroup
from migrated.deputy.remote_calls import run_in_deputy
from migrated.inplace.restore_process import InPlaceRestore
from migrated.inplace.snapshot import BodySnapshot
from migrated.probe.maps import read_status
from migrated.ptrace.protected_pages import write_protected
from migrated.ptrace.scratch import call_with_path
from migrated.ptrace.tracee import Tracee
from migrated.ptrace.write_memory import write_memory
from tests.support.interpreter import PYTHON

pytestmark = pytest.mark.root

FORK, MKDIR = 57, 83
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
    def restoring(self, at_site: bytes = b"") -> Iterator[InPlaceRestore]:
        """`at_site`: code that the user writes over the deputy's `syscall` instruction."""
        restore = InPlaceRestore(self.pid, self.deputy, self.state)
        assert restore.plan() == []
        if at_site:
            os.kill(self.pid, signal.SIGSTOP)  # its other thread waits in that instruction
            os.waitpid(self.pid, os.WUNTRACED)
            write_protected(self.pid, self.deputy.site, at_site)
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
                with contextlib.suppress(ProcessLookupError):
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


def diverted(call: Call, to: int, path: Path, instruction: str = "0f05") -> bytes:
    """Code that makes any system call, but in place of `call` the one numbered `to`, with `path` and zeros."""
    other = f"b8{to.to_bytes(4, 'little').hex()} 31f6 31d2 488d3d04000000 {instruction}"  # eax, esi, edx, rdi
    return bytes.fromhex(f"3d{call.to_bytes(4, 'little').hex()} 7512 {other} 0f05") + bytes(path) + b"\0"


def test_code_that_the_user_has_put_into_the_deputy_never_runs_with_privileges() -> None:
    with job_away() as job:
        job.program.chmod(0o4755)
        only_root_can_make = job.program.with_name("made")
        with job.restoring(diverted(Call.MUNMAP, MKDIR, only_root_can_make)):
            pass
        assert not only_root_can_make.exists()


@pytest.mark.parametrize(
    ("number", "instruction"), [(Call.EXECVE, "0f05"), (11, "cd80"), (FORK, "0f05")], ids=["x86-64", "i386", "fork"]
)
def test_a_deputy_that_turns_an_injected_call_into_an_exec_or_a_fork_is_killed(number: int, instruction: str) -> None:
    with job_away() as job:
        job.program.chmod(0o4755)
        code = diverted(Call.OPEN, number, job.program, instruction)
        with pytest.raises(ProcessGone), job.restoring(code):
            pass


def test_a_process_that_lacks_the_deputys_page_is_left_alone() -> None:
    with job_away() as job:
        other = replace(job.deputy, code=job.deputy.stack)
        with pytest.raises(ProcessGone):
            run_in_deputy(job.pid, other, lambda _: pytest.fail("it was prepared"))
        job.come_home()


def test_the_exec_does_not_make_it_dumpable() -> None:
    with job_away() as job, job.restoring():
        assert os.stat(f"/proc/{job.pid}/mem").st_uid == 0


def test_read_only_shared_memory_is_written_only_if_the_process_could_write_it() -> None:
    def written(main: Tracee, flags: int, fd: int) -> bytes:
        address = main.call(Call.MMAP, 0, mmap.PAGESIZE, mmap.PROT_READ, mmap.MAP_SHARED | flags, fd, 0)
        write_memory(main, address, b"new")
        return main.read(address, 3)

    def write_both(main: Tracee) -> None:
        assert written(main, mmap.MAP_ANONYMOUS, -1) == b"new"
        with pytest.raises(OSError, match="Permission denied"):
            written(main, 0, call_with_path(main, job.deputy.stack, Call.OPEN, str(file), os.O_RDONLY))

    with job_away() as job:
        (file := job.program.with_name("of-root")).write_text("old")
        file.chmod(0o644)
        run_in_deputy(job.pid, job.deputy, write_both)
        assert file.read_text() == "old"


def test_it_stays_a_deputy_if_the_kernel_refuses_the_program() -> None:
    with job_away() as job:
        job.program.chmod(0o644)
        with pytest.raises(InPlaceRestoreFailed, match="Permission denied"), job.restoring():
            pass
        job.program.chmod(0o755)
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
