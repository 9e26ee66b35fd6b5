"""The remaining timeout of a sleeping thread is read correctly."""

import os
import signal
import subprocess
import sys
import time

import psutil
import pytest

from migrated.probe.status import state_of
from migrated.probe.timed_waits import Wait, read_waits, write_time_left

pytestmark = pytest.mark.root
WAITED_S = 0.5
SLACK_S = 0.1  # two ticks of the slowest kernel, and the reading itself
CALLS = {
    "nanosleep": "libc.nanosleep(ctypes.byref((ctypes.c_long * 2)(100, 0)), None)",
    "poll": "libc.poll(None, 0, 100000)",
    "epoll": "libc.epoll_wait(libc.epoll_create1(0), ctypes.create_string_buffer(64), 1, 100000)",
}


def left_s(pid: int, wait: Wait) -> float:
    """The remaining time in seconds, as the restored copy would find it."""
    if wait.left_ns is None:
        return wait.value / 1e3
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        memory.seek(wait.value)
        seconds, nanoseconds = (int.from_bytes(memory.read(8), sys.byteorder) for _ in range(2))
    return seconds + nanoseconds / 1e9


def only_wait(pid: int) -> Wait:
    deadline = time.monotonic() + 30
    while not (found := read_waits([pid])):
        assert time.monotonic() < deadline, "it does not wait"
        time.sleep(0.01)
    assert len(found) == 1
    return found[0]


def stolen_since_s(earlier, pid: int) -> float:
    """The time that a hypervisor has taken from the process's processor.  The scheduler's clock leaves it out."""
    processor = psutil.Process(pid).cpu_num()
    return psutil.cpu_times(percpu=True)[processor].steal - earlier[processor].steal


def stop(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    while state_of(pid) != "T":
        time.sleep(0.001)


@pytest.mark.parametrize("call", CALLS)
def test_time_already_waited_is_subtracted(call: str) -> None:
    code = f"import ctypes\nlibc = ctypes.CDLL(None)\n{CALLS[call]}\n"
    with subprocess.Popen([sys.executable, "-c", code]) as process:
        try:
            steal_before = psutil.cpu_times(percpu=True)
            first, began = only_wait(process.pid), time.monotonic()
            time.sleep(WAITED_S)
            second, waited_s = read_waits([process.pid])[0], time.monotonic() - began
            stolen_s = stolen_since_s(steal_before, process.pid)
            stop(process.pid)
            assert write_time_left([first]) == [first]
            before_s = left_s(process.pid, first)
            write_time_left([second])
            after_s = left_s(process.pid, second)
            assert 0 < before_s <= 100
            assert WAITED_S - stolen_s - SLACK_S <= before_s - after_s <= waited_s + SLACK_S
            os.kill(process.pid, signal.SIGCONT)
            if call != "epoll":  # a stop ends it
                assert only_wait(process.pid).call == first.call  # although the kernel now shows restart_syscall
        finally:
            process.kill()


def test_a_wait_without_timeout_is_restarted_without_timeout() -> None:
    code = "import ctypes; ctypes.CDLL(None).poll(None, 0, -1)"
    with subprocess.Popen([sys.executable, "-c", code]) as process:
        try:
            first = only_wait(process.pid)
            stop(process.pid)
            os.kill(process.pid, signal.SIGCONT)
            assert only_wait(process.pid) == first
            assert first.value & 0xFFFF_FFFF == 0xFFFF_FFFF
        finally:
            process.kill()


def test_nothing_is_written_to_the_stack_after_the_call_has_returned() -> None:
    # The second call, from deeper down, has its frames where the first one had none.
    code = """
import ctypes
libc = ctypes.CDLL(None)
libc.usleep(400000)
COMPARE = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)
libc.qsort(ctypes.create_string_buffer(64), 2, 32, COMPARE(lambda a, b: libc.usleep(100000000)))
"""
    with subprocess.Popen([sys.executable, "-c", code]) as process:
        try:
            first = only_wait(process.pid)
            while (later := only_wait(process.pid)).place[-2] == first.place[-2]:
                time.sleep(0.01)
            stop(process.pid)
            with open(f"/proc/{process.pid}/mem", "rb", buffering=0) as memory:
                before = os.pread(memory.fileno(), 4096, first.value)
                assert write_time_left([first]) == []
                assert os.pread(memory.fileno(), 4096, first.value) == before
            assert write_time_left([later]) == [later]
        finally:
            process.kill()


def test_a_thread_that_wakes_during_the_read_gets_no_wrong_timeout() -> None:
    """A thread that wakes up may reuse the memory that held its timeout."""
    code = """
import ctypes
sleep, time = ctypes.CDLL(None).nanosleep, (ctypes.c_long * 2)()
where = ctypes.byref(time)
while True:
    time[:] = 0, 200_000
    sleep(where, None)
    time[:] = 1 << 40, 5
"""
    with subprocess.Popen([sys.executable, "-c", code]) as process:
        try:
            only_wait(process.pid)
            found = [wait for _ in range(5000) for wait in read_waits([process.pid])]
            assert found
            assert max(wait.left_ns or 0 for wait in found) <= 200_000
        finally:
            process.kill()


def test_a_later_wait_with_the_same_registers_keeps_its_own_timeout() -> None:
    code = """
import ctypes, os
events = (ctypes.c_int * 2)(0, 1)
waits = map(ctypes.CDLL(None).poll, [events] * 2, [1, 1], [100_000, 50_000])
list(zip(waits, map(os.read, [0, 0], [1, 1])))  # no bytecode between them, which could change the depth of the stack
"""
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE) as process:
        try:
            first = only_wait(process.pid)
            assert process.stdin is not None
            process.stdin.write(b"x")
            process.stdin.flush()
            deadline = time.monotonic() + 30
            while (second := only_wait(process.pid)).place == first.place:
                assert time.monotonic() < deadline
            assert second.place[-2:] == first.place[-2:]
            stop(process.pid)
            assert write_time_left([first]) == []
            assert write_time_left([second]) == [second]
        finally:
            process.kill()
