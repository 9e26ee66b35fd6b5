"""After a job has ended or come home, no helper has its files open, and after `fg` nothing of it stays stopped."""

# ruff: noqa: F811 - the fixtures are imported

import contextlib
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import ask
from tests.e2e.placement.test_placed_jobs import ANSWERS, USER, WHERE, home, jobs, lab, placed_shell, run_at_home, shell  # noqa: F401
from tests.support.fault_lab import held
from tests.support.placed_lab import processes_named
from tests.support.shell_screen import PROMPT, Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
EXECUTE = "; chmod +x copy; ./copy executed"


@pytest.mark.parametrize("redirection", [">", "1<>"])
def test_the_output_of_a_placed_job_can_be_executed_at_once(home: Node, redirection: str) -> None:
    assert shell(home, f"mosrun -2 cat /bin/echo {redirection} copy{EXECUTE}") == "executed\n"


def test_a_file_that_a_moved_job_has_shared_can_be_executed_at_once(home: Node) -> None:
    job = "mosrun -L sh -c 'echo > ready; until [ -e go ]; do :; done; exec cat /bin/echo'"
    script = f"mkfifo ready; {{ {job} & read < ready; migrate $! 2; touch go; wait; }} 1<> copy{EXECUTE}"
    assert run_at_home(home, script) == "executed\n"


def test_a_recalled_job_alone_has_its_files_open_and_locked(home: Node) -> None:
    with placed_shell(home) as process, held(home, "home-finished") as until_held:
        prepare = "cd $(mktemp -d); exec 3> copy 4> lock; cat /bin/echo >&3; flock -n 4"
        assert ask(process, f"{prepare}; {WHERE}") == "away"
        assert ask(process, f"flock other true; {WHERE}") == "home"
        until_held()  # the host has not heard of the return
        assert ask(process, f"exec 3>&- 4>&-{EXECUTE} 2>&1") == "executed"
        assert ask(process, "flock -n lock true; echo $?") == "0"


@contextlib.contextmanager
def job_in_a_terminal(home: Node) -> Iterator[Screen]:
    """A shell stands for make.  The job that it places says "READY", and its child reads a line."""
    home.path_of("/tmp/reader").write_text("sh -c 'echo READY; read line'; :")
    with contextlib.closing(Screen(home, USER)) as screen:
        screen.type("sh -c 'mosrun -2 sh /tmp/reader; echo status $?'\n")
        yield screen
        screen.type("line\n")
        screen.expect("status 0")


def ctrl_z(screen: Screen) -> None:
    screen.type("\x1a")
    screen.expect("Stopped")
    screen.expect(PROMPT)


def fg(screen: Screen) -> None:
    screen.type("fg\n")
    screen.expect("status $?'\r\n")


def test_a_job_that_was_stopped_during_its_start_goes_on(lab: Cluster, home: Node) -> None:
    with contextlib.ExitStack() as start:
        until_held = start.enter_context(held(lab.nodes[2], "placed-ready"))
        with job_in_a_terminal(home) as screen:
            until_held()
            ctrl_z(screen)
            start.close()
            home.wait_for(lambda: processes_named(home, "om-children"), "the usual deputy")
            fg(screen)


def test_fg_during_a_return_reaches_the_children_forked_away(lab: Cluster, home: Node) -> None:
    host = lab.nodes[2]
    with job_in_a_terminal(home) as screen:
        screen.expect("READY")
        (job,) = jobs(home)
        ctrl_z(screen)
        host.wait_for(lambda: host.run(["pgrep", "-cr", "T", "-x", "sh"], check=False).stdout == "2\n", "both stops")
        with held(host, "guest-captured") as until_held:
            migrate = home.popen(["migrate", str(job), "home"])
            until_held()
            fg(screen)
            home.wait_for(lambda: not home.run(["pgrep", "-r", "T", "-u", USER], check=False).stdout, "the SIGCONT")
        with migrate:
            assert migrate.wait() == 0
