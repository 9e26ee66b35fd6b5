"""Recall: a migrated process is brought home before a system call that cannot work on the host."""

import contextlib
import json
import sys
from collections.abc import Callable, Iterator

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.fault_lab import barring

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
Start = Callable[[], NodeProcess]


@pytest.fixture
def new(home: Node) -> Iterator[Start]:
    """Start a process at home that evaluates the expressions sent to it."""
    with contextlib.ExitStack() as stack:

        def started() -> NodeProcess:
            process = start(home, PYTHON, "/tmp/recalled.py", user="om")
            stack.callback(process.close)
            return process

        yield started


@pytest.fixture
def away(home: Node, new: Start) -> NodeProcess:
    process = new()
    migrate(home, process, 2)
    return process


def where(home: Node, process: NodeProcess) -> int:
    return int(home.run(["cat", f"/run/openmosix/hpc/pid/{process.pid}/where"]).stdout)


def why_it_came(home: Node, process: NodeProcess) -> str:
    """Waits until it is at home, and returns what `mosctl explain` says."""
    home.wait_for(lambda: where(home, process) == 0, "the process at home")
    return " ".join(json.loads(home.run(["mosctl", "explain", str(process.pid), "--json"]).stdout)["data"]["text"])


def test_memory_that_another_process_has_is_mapped_at_home(home: Node, new: Start, away: NodeProcess) -> None:
    other = new()
    ask(other, "(memory := mapped('/dev/shm/recall-both')).write(b'a')")
    assert ask(away, "tick_soon() or (memory := mapped('/dev/shm/recall-both')).read(1)") == "b'a'"
    ask(away, "memory.write(b'b')")
    assert ask(other, "memory[:2]") == "b'ab'"
    said = why_it_came(home, away)
    assert "because it was about to map /dev/shm/recall-both, which another process uses" in said
    assert "it was brought home and stays for" in said


def test_a_reader_comes_home_only_for_a_file_that_another_may_write(home: Node, new: Start, away: NodeProcess) -> None:
    other = new()
    ask(other, "mapped('/tmp/recall-read').write(b'r'), (kept := mapped('/tmp/recall-read', writable=False))")
    ask(other, "(memory := mapped('/tmp/recall-written'))")
    assert ask(away, "mapped('/tmp/recall-read', writable=False)[:1]") == "b'r'"
    assert where(home, away) == 2
    ask(away, "(memory := mapped('/tmp/recall-written', writable=False))")
    ask(other, "memory.write(b'w')")
    assert ask(away, "memory[:1]") == "b'w'"
    assert "/tmp/recall-written" in why_it_came(home, away)


@pytest.mark.parametrize("is_mapped_away", [False, True])
def test_its_own_mapping_stays_away_until_another_opens_the_file(home: Node, new: Start, is_mapped_away: bool) -> None:
    process, path = new(), f"/tmp/recall-own-{is_mapped_away}"
    if not is_mapped_away:
        ask(process, f"(memory := mapped('{path}'))")
    migrate(home, process, 2)
    assert ask(process, f"(memory := mapped('{path}')).write(b'x')") == "1"
    migrate(home, process, 3)
    assert ask(process, f"mapped('{path}')[:1], memory.write(b'y')") == "(b'x', 1)"
    assert where(home, process) == 3
    home.run(["cat", path])
    assert f"another process opened {path}" in why_it_came(home, process)
    assert home.path_of(path).read_bytes()[:2] == b"xy"


@pytest.mark.parametrize(
    ("make", "use", "reason"),
    [
        ("checked(libc.semget(4660, 1, 0o1600))", "checked(libc.semctl(libc.semget(4660, 1, 0), 0, 0))", "System V"),
        ("checked(libc.mq_open(b'/recall', 0o102, 0o600, None))", "checked(libc.mq_unlink(b'/recall'))", "queue"),
        ("None", "ring() - 1", "io_uring"),
    ],
)
def test_kernel_objects_are_those_of_home(
    home: Node, new: Start, away: NodeProcess, make: str, use: str, reason: str
) -> None:
    ask(new(), make)
    assert ask(away, use) == "0"
    assert reason in why_it_came(home, away)


def test_a_32_bit_program_runs_at_home(home: Node, away: NodeProcess) -> None:
    assert ask(away, "write_32_bit('/tmp/recall-32') or os.execv('/tmp/recall-32', ['x'])") == "32"
    assert "the 32-bit program /tmp/recall-32" in why_it_came(home, away)
    assert ask(away, "") == ""
    assert away.wait() == 7


def test_a_32_bit_program_started_by_vfork_runs_at_home(home: Node, away: NodeProcess) -> None:
    assert ask(away, "write_32_bit('/tmp/recall-vfork') or subprocess.call('/tmp/recall-vfork')") == "32"
    assert "the 32-bit program /tmp/recall-vfork" in why_it_came(home, away)
    assert away.stdin is not None
    away.stdin.write(b"x")
    assert ask(away, "'next'") == "7"


def test_commands_give_the_answers_of_home(home: Node, new: Start, away: NodeProcess) -> None:
    other = new()
    assert ask(away, f"shell('nomig echo ran; mps -o pid= -p {other.pid} | grep -c {other.pid}')") == "ran 1 (0)"
    assert "it started the openMosix command mosrun" in why_it_came(home, away)


def test_the_hpc_tree_is_that_of_home(home: Node, away: NodeProcess) -> None:
    assert ask(away, "shell('df >/dev/null')") == "(0)"
    assert where(home, away) == 2
    stay = home.run(["cat", "/run/openmosix/hpc/admin/stay"]).stdout.strip()
    said = ask(away, "shell('cat /run/openmosix/hpc/admin/stay & cat /run/openmosix/hpc/admin/stay; wait')")
    assert said == f"{stay} {stay} (0)"
    assert "the hpc tree" in why_it_came(home, away)


@pytest.mark.slow
def test_callers_that_expect_a_refusal_get_it_if_they_cannot_come_home(home: Node, away: NodeProcess) -> None:
    with barring(home.path_of("/tmp")):
        assert ask(away, "bar_restore_in_place() or ring()") == "ENOSYS"  # a ring would keep it on its host for good
        said = ask(away, "shell('mps')")
    assert "could not be brought home" in said
    assert said.endswith("(1)")
    assert where(home, away) == 2


def test_amx_is_enabled_at_home(home: Node, new: Start, away: NodeProcess) -> None:
    request = "checked(libc.syscall(158, 0x1023, 18))"
    assert ask(away, request) == ask(new(), request)
    assert "because it was about to enable the processor's AMX tiles" in why_it_came(home, away)


MOSRUN_THAT_WAITS = """
from moscmd import mosrun
choose = mosrun._choose
mosrun._choose = lambda options: (print("ready", flush=True), input(), choose(options))[2]
raise SystemExit(mosrun.main(["-3", "echo", "started"]))
"""


def test_mosrun_starts_its_program_if_it_is_moved_meanwhile(home: Node) -> None:
    with start(home, sys.executable, "-c", MOSRUN_THAT_WAITS, user="om") as mosrun:
        migrate(home, mosrun, 2, "om")
        assert ask(mosrun, "") == "started"
        assert mosrun.wait() == 0
