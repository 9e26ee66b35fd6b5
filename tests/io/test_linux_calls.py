"""The system calls that openMosix makes itself, because a portable build of Python lacks them."""

import errno
import fcntl
import os
import signal
import subprocess

import pytest

from omprotocol import linux_calls


@pytest.fixture
def memory():
    with open(linux_calls.memfd_create("né", linux_calls.MFD_CLOEXEC | linux_calls.MFD_ALLOW_SEALING), "r+b") as file:
        yield file.fileno()


def test_a_process_is_signalled_and_reaped_through_its_pidfd():
    with subprocess.Popen(["sleep", "60"]) as child, open(linux_calls.pidfd_open(child.pid), "rb") as pidfd:
        linux_calls.pidfd_send_signal(pidfd.fileno(), signal.SIGTERM)
        assert os.waitid(linux_calls.P_PIDFD, pidfd.fileno(), os.WEXITED | os.WNOWAIT).si_status == signal.SIGTERM
        child.wait()
        with pytest.raises(ProcessLookupError):
            linux_calls.pidfd_send_signal(pidfd.fileno(), 0)


def test_a_number_that_is_too_large_does_not_wrap_around(memory):
    with pytest.raises(OverflowError):
        linux_calls.pidfd_open(2**32 + os.getpid())
    for flags in (0, linux_calls.RWF_DSYNC):
        with pytest.raises(OverflowError):
            linux_calls.pwrite(memory, b"x", 2**64 - 1, flags)
    with pytest.raises(OverflowError):
        linux_calls.copy_file_range(memory, memory, 1, 2**64, 5)


def test_a_memfd_has_its_name_and_takes_seals(memory):
    assert os.readlink(f"/proc/self/fd/{memory}") == "/memfd:né (deleted)"
    assert not os.get_inheritable(memory)
    fcntl.fcntl(memory, linux_calls.F_ADD_SEALS, linux_calls.F_SEAL_GROW)
    assert fcntl.fcntl(memory, linux_calls.F_GET_SEALS) == linux_calls.F_SEAL_GROW
    with pytest.raises(PermissionError):
        os.write(memory, b"x")


@pytest.mark.parametrize("flags", [0, linux_calls.RWF_SYNC])
def test_only_the_offset_minus_one_moves_the_files_offset(memory, flags):
    assert linux_calls.pwrite(memory, memoryview(b"-abc")[1:], -1, flags) == 3
    assert linux_calls.pwrite(memory, b"X", 1, flags) == 1
    assert linux_calls.pwrite(memory, b"", 9, flags) == 0
    assert linux_calls.pwrite(memory, b"de", 0, flags | linux_calls.RWF_APPEND) == 2
    assert linux_calls.copy_file_range(memory, memory, 2, 0, 5) == 2
    assert (linux_calls.pread(memory, 99, 0, 0), os.lseek(memory, 0, os.SEEK_CUR)) == (b"aXcdeaX", 3)


def test_a_read_need_not_wait():
    with open(os.eventfd(0), "rb") as counter, pytest.raises(OSError, check=lambda error: error.errno == errno.EAGAIN):
        linux_calls.pread(counter.fileno(), 8, -1, linux_calls.RWF_NOWAIT)
