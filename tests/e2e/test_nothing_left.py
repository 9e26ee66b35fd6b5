"""After a job has ended or come home, no helper has its files open, and after `fg` nothing of it stays stopped."""

# ruff: noqa: F811 - the fixtures are imported

from __future__ import annotations

import pytest

from omlab.node import Node
from tests.e2e.conftest import ask
from tests.e2e.test_placed_jobs import ANSWERS, USER, WHERE, home, lab, placed_shell, run_at_home, shell  # noqa: F401
from tests.support.fault_lab import held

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
