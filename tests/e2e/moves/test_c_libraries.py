"""Programs move with C libraries other than this machine's, and notice nothing."""

import shutil
import subprocess

import pytest

from omlab.node import Node
from omprotocol.errors import MosixError
from tests.e2e.conftest import PROGRAMS, ask, migrate, start
from tests.e2e.recalls.test_recall import where
from tests.support.c_libraries import FRAMED, LIBRARY, LOADER, SLOW_TIER, fetched
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
LIBRARIES = ["debian-trixie", *map(slow, SLOW_TIER)]
WRAPPED = [PROGRAMS / "cancellable.c", "-static", "-Wl,--wrap=open,--wrap=read,--wrap=connect,--wrap=sendmsg"]
FRAME_POINTERS = "-O2 -fno-omit-frame-pointer -mno-omit-leaf-frame-pointer -fcf-protection"


def built(home: Node, source: str, *options: object) -> str:
    program = f"/tmp/libraries-{source}"
    subprocess.run(["gcc", "-O1", "-o", home.path_of(program), PROGRAMS / f"{source}.c", *options], check=True)
    return program


def with_library(home: Node, name: str) -> list[str]:
    """The compiler's options for a program that uses a copy of this library on the node."""
    directory = f"/tmp/library-{name}"
    shutil.copytree(fetched(name), home.path_of(directory), dirs_exist_ok=True)
    home.path_of(directory).chmod(0o755)
    return [f"-Wl,--dynamic-linker={directory}/{LOADER},-rpath={directory}"]


def check_signals(home: Node, program: str) -> None:
    with start(home, program, user="om") as process:
        migrate(home, process, 2)
        assert [ask(process, word) for word in ("storm", "block", "thread", "storm", "block")] == [""] * 5
        assert where(home, process) == 2


@pytest.mark.parametrize("library", LIBRARIES)
def test_signals_interrupt_only_calls_that_block(home: Node, library: str) -> None:
    check_signals(home, built(home, "interrupted", *with_library(home, library)))


@pytest.mark.parametrize("library", LIBRARIES)
def test_two_outputs_keep_their_order(home: Node, library: str) -> None:
    program = built(home, "alternating", *with_library(home, library))
    assert home.run([program, "unix", "stdout", "moved"], user="om").stdout == "0 wrong, away\n"


@pytest.mark.slow
def test_one_library_has_frame_pointers() -> None:
    """Without them, glibc has this instruction in under 200 places."""
    assert (fetched(FRAMED) / LIBRARY).read_bytes().count(bytes.fromhex("4889e5")) > 2000  # mov rbp, rsp


@pytest.mark.parametrize("options", [FRAME_POINTERS, slow("-O2"), slow("-O3 -fstack-protector-strong")])
@pytest.mark.needs("libc.a")
def test_cancellation_points_are_found_however_they_are_compiled(home: Node, options: str) -> None:
    check_signals(home, built(home, "interrupted", *WRAPPED, *options.split()))


@pytest.mark.parametrize("library", LIBRARIES)
def test_cpu_time_and_semaphores_go_along(home: Node, library: str) -> None:
    command = built(home, "counted", *with_library(home, library)), "/counted"
    with start(home, *command, user="om") as job, start(home, *command, user="om") as other:
        assert ask(job, "work") == ""
        migrate(home, job, 2)
        assert [ask(job, "used"), ask(other, "used")] == ["1", "0"]
        assert [ask(job, "post"), ask(other, "wait"), ask(other, "post"), ask(job, "wait")] == ["0"] * 4
        assert where(home, job) == 2


def test_a_library_that_is_not_understood_is_named(home: Node) -> None:
    """Here it tests the result of rt_sigaction(2) against another constant."""
    program = built(home, "interrupted", *with_library(home, "debian-trixie"))
    library = home.path_of(path := f"/tmp/library-debian-trixie/{LIBRARY}")
    usual, other = (bytes.fromhex(f"b80d000000 0f05 483d{low}f0ffff") for low in ("00", "02"))
    library.write_bytes(library.read_bytes().replace(usual, other))
    with start(home, program, user="om") as process:
        with pytest.raises(MosixError, match=f"handler without SA_RESTART, .* the code of {path} is not known"):
            migrate(home, process, 2)
        assert (ask(process, "storm"), where(home, process)) == ("", 0)
