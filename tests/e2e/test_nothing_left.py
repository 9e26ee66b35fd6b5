"""After a job has ended or come home, no helper has its files open, and after `fg` nothing of it stays stopped."""

# ruff: noqa: F811 - the fixtures are imported

from __future__ import annotations

import pytest

from omlab.node import Node
from tests.e2e.test_placed_jobs import home, lab, run_at_home, shell  # noqa: F401

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
EXECUTE = "; chmod +x copy; ./copy executed"


@pytest.mark.parametrize("redirection", [">", "1<>"])
def test_the_output_of_a_placed_job_can_be_executed_at_once(home: Node, redirection: str) -> None:
    assert shell(home, f"mosrun -2 cat /bin/echo {redirection} copy{EXECUTE}") == "executed\n"


def test_a_file_that_a_moved_job_has_shared_can_be_executed_at_once(home: Node) -> None:
    job = "mosrun -L sh -c 'echo > ready; until [ -e go ]; do :; done; exec cat /bin/echo'"
    script = f"mkfifo ready; {{ {job} & read < ready; migrate $! 2; touch go; wait; }} 1<> copy{EXECUTE}"
    assert run_at_home(home, script) == "executed\n"
