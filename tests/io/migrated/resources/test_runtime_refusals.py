"""The survey of real processes that hold kernel files or an io_uring, or are MPI ranks."""

import mmap
import os
from pathlib import Path

import pytest

from migrated.daemon.refusal import refusal
from migrated.survey.check import survey
from tests.io.migrated.daemon.test_refusal import running

ONLINE = "/sys/devices/system/cpu/online"


@pytest.mark.parametrize(
    ("code", "reasons"),
    [
        (f"os.open('{ONLINE}', os.O_RDONLY)", []),
        (f"os.open('{ONLINE}', os.O_PATH)", [f"descriptor 3 is {ONLINE}, which another node cannot use"]),
        ("os.open('/sys/kernel', os.O_RDONLY)", ["descriptor 3 is /sys/kernel, which another node cannot use"]),
        (
            f"import fcntl; fcntl.flock(os.open('{ONLINE}', os.O_RDONLY), fcntl.LOCK_SH)",
            [f"descriptor 3 is {ONLINE}, which it has locked"],
        ),
    ],
)
def test_a_kernel_file_moves_only_if_it_is_merely_read(code: str, reasons: list[str]) -> None:
    with running(code) as pid:
        assert survey(pid).reasons == reasons


def test_a_kernel_file_that_is_open_for_writing_is_refused() -> None:
    path = next(Path("/sys/fs/cgroup").glob("*/cgroup.procs"))
    if not os.access(path, os.W_OK):
        pytest.skip("needs the right to open a cgroup's file for writing")
    with running(f"os.open('{path}', os.O_WRONLY)") as pid:
        assert survey(pid).reasons == [f"descriptor 3 is {path.resolve()}, open for writing"]


def test_a_mapped_ring_is_not_taken_for_shared_memory() -> None:
    setup = "import ctypes; ring = ctypes.CDLL(None).syscall(425, 8, ctypes.create_string_buffer(120))"
    with running(f"{setup}; kept = mmap.mmap(ring, 64)") as pid:
        reasons = survey(pid).reasons
        assert reasons[:2] == ["it has an io_uring mapped", "descriptor 3 is io_uring"]
        assert refusal(pid, reasons, 255).message.endswith("start it with mosrun --no-io-uring.")


@pytest.mark.parametrize(
    ("variables", "is_advised"),
    [
        (["PMI_RANK"], True),
        (["OMPI_COMM_WORLD_RANK", "OMPI_MCA_btl"], True),
        (["PMI_RANK", "MPIR_CVAR_NOLOCAL", "OMPI_MCA_btl"], False),
        ([], False),
    ],
)
def test_a_rank_that_shares_memory_is_told_of_mosrun(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variables: list[str], is_advised: bool
) -> None:
    for name in variables:
        monkeypatch.setenv(name, "1")
    path = tmp_path / "shared"
    path.write_bytes(bytes(4096))
    with running(f"kept = mmap.mmap(os.open({str(path)!r}, os.O_RDWR), 0)") as pid:
        assert survey(pid).reasons == []
        with path.open("r+b") as file, mmap.mmap(file.fileno(), 0):
            assert ("mosrun --mpi" in refusal(pid, survey(pid).reasons, 255).message) == is_advised
