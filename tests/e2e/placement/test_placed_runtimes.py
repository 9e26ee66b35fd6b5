"""A placed job stays away for what the runtimes of languages do at their start, and lets its neighbours move."""

# ruff: noqa: F811 - the fixtures are imported

import contextlib
from collections.abc import Iterator

import pytest

from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, migrate, start
from tests.e2e.placement.test_placed_jobs import USER, home, jobs, lab  # noqa: F401
from tests.support.shell_screen import Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
EVALUATES = (
    "import ctypes, mmap, os, sys\nlibc = ctypes.CDLL(None)\nprint('ready')\nfor line in sys.stdin: print(eval(line))"
)


@contextlib.contextmanager
def placed(home: Node) -> Iterator[NodeProcess]:
    with start(home, "mosrun", "-2", PYTHON, "-uISc", EVALUATES, user=USER) as process:
        assert process.pid in jobs(home)
        yield process


def test_a_memfd_that_is_mapped_twice_stays_away_and_comes_home_as_one(home: Node) -> None:
    with placed(home) as job:
        ask(job, "os.ftruncate(fd := os.memfd_create('code'), 4096)")
        ask(job, "(written := mmap.mmap(fd, 0)), (run := mmap.mmap(fd, 0, prot=mmap.PROT_READ | mmap.PROT_EXEC))")
        assert ask(job, f"written.write(b'a'), run[:2], {IS_AWAY}") == r"(1, b'a\x00', True)"
        assert job.pid in jobs(home)
        migrate(home, job, "home")
        assert ask(job, "written.write(b'b'), run[:2], os.pread(fd, 2, 0)") == "(1, b'ab', b'ab')"


def test_a_posix_timer_stays_away_if_home_can_choose_its_id(home: Node) -> None:
    with placed(home) as job:
        ask(job, "libc.syscall(222, 1, None, ctypes.byref(timer := ctypes.c_int()))")  # timer_create
        ask(job, "libc.syscall(223, timer, 0, (ctypes.c_long * 4)(0, 0, 900, 0), None)")  # timer_settime
        assert ask(job, IS_AWAY) == str(kernel_features.has(Feature.TIMER_RESTORE_IDS))
        home.run(["migrate", str(job.pid), "home"])
        assert ask(job, "libc.syscall(224, timer, left := (ctypes.c_long * 4)()), 600 < left[2] < 900") == "(0, True)"


def test_a_placed_job_on_a_terminal_lets_the_rest_of_its_batch_move(home: Node) -> None:
    screen = Screen(home, USER)
    try:
        screen.type("sh -c 'mosrun -2 sleep 600 & sleep 601'\n")
        home.wait_for(lambda: jobs(home), "the placed job")
        other = home.wait_for(lambda: home.run(["pgrep", "-xf", "sleep 601"], check=False).stdout.strip(), "the other")
        home.run(["migrate", other, "2"], user=USER)
        home.run(["kill", other, *map(str, jobs(home))])
    finally:
        screen.close()
