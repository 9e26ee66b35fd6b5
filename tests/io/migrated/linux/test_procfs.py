"""Reading a path from another task's memory."""

import ctypes
import errno
import mmap
import os
import subprocess

import pytest

from migrated.linux.procfs import read_path_argument


@pytest.mark.parametrize("start", [0, 4000])
@pytest.mark.parametrize("length", [0, 200, 4095, 4096])
def test_a_path_has_the_limit_of_the_kernel(start, length):
    with mmap.mmap(-1, 3 * mmap.PAGESIZE) as memory:
        memory[start : start + length] = b"x" * length
        address = ctypes.addressof(ctypes.c_char.from_buffer(memory)) + start
        if length < 4096:
            assert read_path_argument("self", address) == b"x" * length
        else:
            with pytest.raises(OSError, match=os.strerror(errno.ENAMETOOLONG)):
                read_path_argument("self", address)


def test_a_task_that_is_killed_between_the_open_and_the_read_has_no_path(monkeypatch):
    """Its memory then reads as empty."""
    pread = os.pread

    def kill_and_read(*arguments):
        task.kill()
        task.wait()
        return pread(*arguments)

    with subprocess.Popen(["sleep", "60"]) as task:
        monkeypatch.setattr(os, "pread", kill_and_read)
        with pytest.raises(ProcessLookupError, match="has ended"):
            read_path_argument(task.pid, mmap.PAGESIZE)
