"""SEM_UNDO adjustments are read without side effects, and applied when the process that received them exits."""

from __future__ import annotations

import ctypes
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from migrated.ptrace.freezer import Freezer
from migrated.ptrace.seize import release_all, seize_all
from migrated.ptrace.short_transfers import thaw_and_resume
from migrated.resources.sysv.sem_undo import read_undo, restore_undo

pytestmark = pytest.mark.root

PROGRAM = """
import ctypes, struct, sys, threading
libc = ctypes.CDLL(None, use_errno=True)
def change(number, by):
    if libc.semop(int(sys.argv[1]), struct.pack("HhH", number, by, 0x1000), 1):
        print("error", ctypes.get_errno(), flush=True)
threading.Thread(target=input, daemon=True).start()
for word in sys.argv[2:]:
    change(*map(int, word.split(":")))
print("done", flush=True)
threading.Event().wait()
"""
LIMIT_S = 20.0
_libc = ctypes.CDLL(None, use_errno=True)


@pytest.fixture
def semaphores() -> Iterator[int]:
    number = _libc.semget(0, 3, 0o600)
    for each in range(3):
        _libc.semctl(number, each, 16, 5)
    yield number
    _libc.semctl(number, 0, 0)


@contextmanager
def program(semaphores: int, *changes: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-c", PROGRAM, str(semaphores), *changes]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def values(semaphores: int) -> list[int]:
    return [_libc.semctl(semaphores, each, 12) for each in range(3)]


def until(what: str, semaphores: int, wanted: list[int]) -> None:
    end_s = time.monotonic() + LIMIT_S
    while values(semaphores) != wanted:
        assert time.monotonic() < end_s, f"{what}: {values(semaphores)} instead of {wanted}"
        time.sleep(0.005)


def test_adjustments_are_read_preserved_and_copied(semaphores: int) -> None:
    with program(semaphores, "0:-3", "0:1", "2:4") as first, program(semaphores) as second:
        assert first.stdout is not None
        assert first.stdout.readline() == b"done\n"
        assert second.stdout is not None
        assert second.stdout.readline() == b"done\n"
        freezer = Freezer.create(first.pid, f"undo-{first.pid}")
        try:
            freezer.freeze()
            undo = read_undo([first.pid], freezer, [semaphores])
            freezer.freeze()
        finally:
            freezer.release()
        assert undo == {first.pid: {semaphores: {0: 2, 2: -4}}}
        assert values(semaphores) == [3, 5, 9]
        held = seize_all(second.pid)
        for tracee in held:
            tracee.interrupt()
        restore_undo(held[0], undo[first.pid])
        release_all(held)
        assert values(semaphores) == [3, 5, 9]
        first.kill()
        until("at the end of the first", semaphores, [5, 5, 5])
        second.kill()
        until("at the end of the second", semaphores, [7, 5, 1])


def test_a_blocked_semop_keeps_waiting_after_a_freeze(semaphores: int) -> None:
    with program(semaphores, "0:-6") as process:
        wait_until_it_waits(process.pid)
        freezer = Freezer.create(process.pid, f"wait-{process.pid}")
        try:
            freezer.freeze()
            thaw_and_resume([process.pid], freezer)
        finally:
            freezer.release()
        _libc.semctl(semaphores, 0, 16, 6)
        assert process.stdout is not None
        assert process.stdout.readline() == b"done\n"


def wait_until_it_waits(pid: int) -> None:
    end_s = time.monotonic() + LIMIT_S
    while Path(f"/proc/{pid}/syscall").read_text().split()[0] not in ("65", "220"):
        assert time.monotonic() < end_s
        time.sleep(0.005)
