"""The checks of real processes' memory: each reason to refuse a move is found, and no false one."""

import errno
import os
import subprocess
from contextlib import contextmanager

import pytest

from migrated.memory.check import flag_reasons, mapping_reasons, page_table_reasons, quick_page_table_reasons
from migrated.memory.direct_reads import DirectReads
from migrated.probe.other_holders import is_held_elsewhere
from migrated.probe.status import children, read_syscall
from migrated.survey.check import survey
from tests.support.interpreter import PYTHON
from tests.support.mfs_lab import eventually

pytestmark = pytest.mark.root

PRELUDE = """
import ctypes, fcntl, mmap, os, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = ctypes.c_long
def call(*words):
    if (result := libc.syscall(*map(ctypes.c_long, words))) < 0:
        sys.exit(ctypes.get_errno())
    return result
def address(area):
    return ctypes.addressof(ctypes.c_char.from_buffer(area))
def fork(count):
    for _ in range(count):
        if not os.fork():
            os._exit(len(os.read(0, 1)))
page = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE)
"""
AIO = "context = ctypes.c_ulong(); call(206, 1, ctypes.addressof(context))"
USERFAULTFD = """
fd = call(323, 1)
fcntl.ioctl(fd, 0xC018AA3F, struct.pack('3Q', 0xAA, 0, 0))
fcntl.ioctl(fd, 0xC020AA00, struct.pack('4Q', address(page), 4096, {mode}, 0))
"""
TABLE = "table = mmap.mmap(-1, 100 << 20, mmap.MAP_PRIVATE | mmap.MAP_POPULATE); fork(3)\n"


@contextmanager
def program(text):
    """Yield the PID of a program that has run `text`, or None if this machine lacks one of its system calls."""
    code = f"{PRELUDE}\n{text}\nprint(flush=True)\nos.read(0, 1)\nwhile libc.wait(None) > 0: pass"
    with subprocess.Popen([PYTHON, "-S", "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        is_ready = process.stdout.readline() == b"\n"
        assert is_ready or process.wait() in (errno.ENOSYS, errno.ENOSPC)
        yield process.pid if is_ready else None


@pytest.mark.parametrize(
    ("text", "reasons"),
    [
        ("", []),
        ("call(10, address(page), 4096, mmap.PROT_EXEC)", []),
        ("page.madvise(mmap.MADV_SEQUENTIAL); page.madvise(mmap.MADV_DONTFORK); call(149, address(page), 4096)", []),
        (AIO, ["it uses Linux AIO"]),
        (USERFAULTFD.format(mode=1), ["it has memory that a userfaultfd manages"]),
        ("call(325, address(page), 4096, 1)", ["it has memory that is locked on fault"]),
        ("huge = mmap.mmap(-1, 2 << 20, mmap.MAP_PRIVATE | 0x44000)", ["it has reserved huge pages (hugetlb) mapped"]),
    ],
    ids=["plain", "execute-only", "advised", "aio", "userfaultfd", "on fault", "hugetlb"],
)
def test_kinds_of_mapping(text, reasons):
    with program(text) as pid:
        assert flag_reasons([pid]) == reasons


def test_kinds_that_only_some_machines_have():
    kinds = {
        "call(329, address(page), 4096, 3, call(330, 0, 0))": "it uses memory protection keys",
        "call(462, address(page), 4096, 0)": "it has sealed memory (mseal)",
        "os.ftruncate(fd := call(447, 0), 4096); call(9, 0, 4096, 3, 1, fd, 0); os.close(fd)": "it has secret memory",
    }
    for text, reason in kinds.items():
        with program(text) as pid:
            if pid is not None:
                (found,) = quick_page_table_reasons(survey(pid))
                assert found.startswith(reason)


def test_only_the_write_tracking_of_the_move_is_accepted():
    with program(USERFAULTFD.format(mode=2)) as pid:
        assert flag_reasons([pid], lambda _: []) == ["it has memory that a userfaultfd manages"]
        assert flag_reasons([pid], lambda _: [(0, 1 << 47)]) == []


def test_a_round_waits_while_asynchronous_reads_are_possible():
    with program("") as plain, program(AIO) as with_ring:
        for pid in (plain, with_ring):
            eventually(lambda pid=pid: read_syscall(pid).is_in_call, "a read of its input")
        assert (DirectReads(plain).are_over(), DirectReads(with_ring).are_over()) == (True, False)


@pytest.mark.parametrize(
    ("then", "is_multiplied"),
    [("", False), ("table.madvise(mmap.MADV_DONTNEED)", True), ("table.close()", True)],
)
def test_pages_stay_shared_only_through_the_parent(then, is_multiplied):
    with program(TABLE + then) as pid:
        reasons = page_table_reasons([pid, *children(pid)])
        assert ["since a fork" in reason for reason in reasons] == [True] * is_multiplied


def test_a_worker_moves_alone_only_if_its_home_could_take_its_copy_back(monkeypatch):
    with program(TABLE) as pid:
        assert page_table_reasons(children(pid)[:1]) == []
        monkeypatch.setattr("migrated.memory.sharing.free_bytes", lambda _pid: 128 << 20)
        (reason,) = page_table_reasons(children(pid)[:1])
        assert "since a fork" in reason


def test_a_child_that_was_forked_after_the_tree_was_listed_is_no_outsider():
    with program("shared = mmap.mmap(-1, 4096); os.dup2(os.memfd_create('x'), 9); fork(1)") as pid:
        memfd = {os.readlink(f"/proc/{pid}/fd/9")}
        for one, reasons in ((pid, []), (children(pid)[0], ["monkey"])):
            assert mapping_reasons(one, {one}) == reasons
            assert is_held_elsewhere({one}, memfd) == bool(reasons)
