"""A refusal names the device or shared memory that keeps a real process from moving."""

import mmap
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from migrated.daemon.refusal import refusal
from migrated.probe.status import descendants
from migrated.survey.check import survey


@contextmanager
def running(code: str) -> Iterator[int]:
    program = f"import mmap, os, sys\n{code}\nprint(flush=True)\nsys.stdin.read()"
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", program], stdin=pipe, stdout=pipe, stderr=pipe) as process:
        assert process.stdout
        assert process.stdout.readline() == b"\n"
        yield process.pid


def test_shared_memory_is_named_with_the_other_process(tmp_path: Path) -> None:
    path = tmp_path / "shared"
    path.write_bytes(bytes(4096))
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0):
        with running(f"kept = mmap.mmap(os.open({str(path)!r}, os.O_RDWR), 0)") as pid:
            error = refusal(pid, survey(pid).reasons, 255)
    assert error.message.startswith(
        f"Process #{pid} is unmovable: it shares the memory of {path} with process {os.getpid()} ("
    )
    assert [cause.code for cause in error.causes] in (["shared-within-tree"], ["shared-beyond-tree"])
    assert error.to_wire()["reasons"] == ["monkey"]


def test_the_parent_is_advised_only_if_it_can_move() -> None:
    pool = "kept = mmap.mmap(-1, 4096)\nif not os.fork():\n    sys.stdin.read()\n    os._exit(0)"
    confined = "import ctypes\nctypes.CDLL(None).personality(0x100000)\n"
    with running(pool) as parent:
        (child,) = descendants(parent)
        assert refusal(child, survey(child).reasons, 255).message.endswith(
            f"`migrate {parent} NODE` moves them together."
        )
    with running(confined + pool) as parent:
        (child,) = descendants(parent)
        for pid, more in ((parent, []), (child, [("monkey", "shared-beyond-tree")])):
            error = refusal(pid, survey(pid).reasons, 255)
            assert error.message.endswith("Such a process cannot move; to use another node, log in there and start it.")
            assert [(cause, cause.code) for cause in error.causes] == [
                ("personality MMAP_PAGE_ZERO", "personality"),
                *more,
            ]


@pytest.mark.fuse
def test_a_device_is_named_with_its_descriptor() -> None:
    with running("os.dup2(os.open('/dev/fuse', os.O_PATH), 9); os.close(3)") as pid:
        error = refusal(pid, survey(pid).reasons, 255)
    assert error.message == (
        f"Process #{pid} is unmovable: it has the device /dev/fuse open (descriptor 9). It keeps running at home. "
        "It can move once it has closed the device."
    )
