"""A program that is frozen in the middle of long transfers never sees a short count."""

import contextlib
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from migrated.home.freeze import freeze_settled
from migrated.home.tree_locks import TreeLocks
from migrated.probe.maps import read_layout
from migrated.probe.status import SyscallState
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.short_transfers import finish_transfers, thaw_and_resume
from migrated.resources.interface.errors import CannotMove

pytestmark = pytest.mark.root

BLOCK_BYTES = 300_007
PROGRAM = """
import os, sys
block = bytes(number % 251 for number in range(int(sys.argv[1])))
parts = [block[:100000], block[100000:100007], block[100007:]]
for turn in range(int(sys.argv[2])):
    count = os.writev(1, parts) if turn % 2 else os.write(1, block)
    if count != len(block):
        sys.exit(f"turn {turn}: {count} bytes")
"""


@pytest.mark.parametrize("is_moved", [True, False])
def test_writes_are_whole_however_often_they_are_interrupted(is_moved: bool) -> None:
    """`is_moved`: freeze twice, as around a dump; otherwise the first freeze is abandoned."""
    turns = 4
    command = [sys.executable, "-c", PROGRAM, str(BLOCK_BYTES), str(turns)]
    wanted = bytes(number % 251 for number in range(BLOCK_BYTES)) * turns
    got = b""
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        end = process.stdout.fileno()
        while select.select([end], [], [], 20.0)[0]:
            if process.poll() is None:
                _until_blocked(process.pid)
                freezer = Freezer.create(process.pid, f"cut-{process.pid}")
                try:
                    freezer.freeze()
                    if is_moved and finish_transfers([process.pid], freezer):
                        freezer.freeze()
                    thaw_and_resume([process.pid], freezer)
                finally:
                    freezer.release()
            data = os.read(end, 70_000)
            if not data:
                break
            got += data
    assert process.returncode == 0
    assert got == wanted


INTERRUPTED = """
import os, signal, sys
signal.signal(signal.SIGALRM, lambda *_: None)
print(os.write(1, bytes(1 << 20)), file=sys.stderr)
"""


def test_a_signal_handler_interrupts_a_resumed_write() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", INTERRUPTED], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        _until_blocked(process.pid)
        freezer = Freezer.create(process.pid, f"cut-{process.pid}")
        try:
            freezer.freeze()
            assert finish_transfers([process.pid], freezer)
            freezer.freeze()
            process.send_signal(signal.SIGALRM)
            thaw_and_resume([process.pid], freezer)
            assert process.stderr is not None
            assert select.select([process.stderr], [], [], 20.0)[0]
            assert process.stderr.readline() == b"65536\n"
        finally:
            freezer.release()
            process.kill()


@contextlib.contextmanager
def writer_with_a_traced_child() -> Iterator[tuple[subprocess.Popen[bytes], list[int], Freezer]]:
    """As in a build of which a placer holds one process.  The writer is in the middle of a write."""
    program = "import os, signal\nos.fork() or signal.pause()\nos._exit(os.write(1, bytes(1 << 18)) != 1 << 18)"
    trace = "import ctypes, sys; print(ctypes.CDLL(None).ptrace(0x4206, int(sys.argv[1]), 0, 0), flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as writer:
        assert select.select([writer.stdout], [], [], 20.0)[0]
        _until_blocked(writer.pid)
        child = int(Path(f"/proc/{writer.pid}/task/{writer.pid}/children").read_text())
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([sys.executable, "-c", trace, str(child)], **pipes) as tracer:
            freezer = Freezer.create([writer.pid, child], f"cut-{writer.pid}")
            try:
                assert tracer.stdout.readline() == b"0\n"
                yield writer, [writer.pid, child], freezer
            finally:
                tracer.kill()
                os.kill(child, signal.SIGKILL)
                freezer.release()


def test_a_write_is_whole_although_another_process_of_the_tree_is_traced() -> None:
    with writer_with_a_traced_child() as (writer, tree, freezer):
        freezer.freeze()
        thaw_and_resume(tree, freezer)
        os.kill(tree[1], signal.SIGKILL)  # it has the pipe open too
        assert (len(writer.stdout.read()), writer.wait()) == (1 << 18, 0)


def test_a_write_is_whole_although_a_process_before_it_cannot_be_seized(monkeypatch: pytest.MonkeyPatch) -> None:
    with writer_with_a_traced_child() as (writer, tree, freezer):
        refreeze = freezer.refreeze
        monkeypatch.setattr(freezer, "refreeze", lambda: (time.sleep(0.1), refreeze()))  # as on a busy node
        freezer.freeze()
        with pytest.raises(PermissionError):
            finish_transfers(tree[::-1], freezer)
        thaw_and_resume(tree, freezer)
        os.kill(tree[1], signal.SIGKILL)
        assert (len(writer.stdout.read()), writer.wait()) == (1 << 18, 0)


def test_a_write_is_whole_although_its_frozen_thread_is_shown_as_running(monkeypatch: pytest.MonkeyPatch) -> None:
    with writer_with_a_traced_child() as (writer, tree, freezer):
        freezer.freeze()
        monkeypatch.setattr("migrated.probe.status.read_syscall", lambda _: SyscallState("running", -1, ()))
        thaw_and_resume(tree, freezer)
        os.kill(tree[1], signal.SIGKILL)
        assert (len(writer.stdout.read()), writer.wait()) == (1 << 18, 0)


async def test_a_tree_that_is_traced_by_the_time_of_the_freeze_is_refused_and_runs_on() -> None:
    with writer_with_a_traced_child() as (writer, tree, freezer):
        with pytest.raises(CannotMove, match="about to start its program on another node"):
            await freeze_settled(writer.pid, freezer, Mock(TreeLocks))
        os.kill(tree[1], signal.SIGKILL)
        assert (len(writer.stdout.read()), writer.wait()) == (1 << 18, 0)


async def test_a_traced_process_is_refused_although_it_has_no_transfer_to_finish() -> None:
    with writer_with_a_traced_child() as (_, tree, freezer):
        _until_blocked(tree[1])
        with pytest.raises(CannotMove, match="about to start its program on another node"):
            await freeze_settled(tree[1], freezer, Mock(TreeLocks))


def test_a_process_may_exit_while_it_is_inspected(monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:

        def read_and_let_exit(pid: int) -> list:
            mappings = read_layout(pid)
            process.kill()
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
            return mappings

        _until_blocked(process.pid)
        monkeypatch.setattr("migrated.ptrace.vdso.read_layout", read_and_let_exit)
        assert not finish_transfers([process.pid], Mock())


VFORKS = """
import ctypes, os, select
libc = ctypes.CDLL(None)
if not os.fork():
    select.epoll().poll(60)  # a call that stops end
CLONE_VM, CLONE_VFORK, SIGCHLD = 0x100, 0x4000, 17
stack = ctypes.create_string_buffer(1 << 16)
libc.clone(libc.sleep, ctypes.c_void_p(ctypes.addressof(stack) + (1 << 16)), CLONE_VM | CLONE_VFORK | SIGCHLD, 2)
print("went on", flush=True)
"""


def test_a_parent_blocked_in_vfork_continues() -> None:
    with subprocess.Popen([sys.executable, "-c", VFORKS], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
        while len(tree := [process.pid, *map(int, children.read_text().split())]) < 3:
            time.sleep(0.001)
        freezer = Freezer.create(tree, f"cut-{process.pid}")
        try:
            freezer.freeze()
            thaw_and_resume(tree, freezer)
            assert select.select([process.stdout], [], [], 15.0)[0]
            assert process.stdout.readline() == b"went on\n"
        finally:
            freezer.release()
            os.kill(tree[1], signal.SIGKILL)


def _until_blocked(pid: int) -> None:
    """Wait until the writer has filled the pipe or has exited."""
    deadline = time.monotonic() + 20.0
    while time.monotonic() < deadline:
        with open(f"/proc/{pid}/stat", encoding="utf-8") as stat:
            if stat.read().rpartition(")")[2].split()[0] in "SZX":
                return
        time.sleep(0.001)
    raise TimeoutError(f"process {pid} does not wait")
