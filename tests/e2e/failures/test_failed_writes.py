"""A moved job whose home cannot carry out a write that the host has acknowledged."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
LARGEST_BYTES = 1 << 30


def test_a_job_does_not_go_on_from_a_write_that_has_failed(home: Node) -> None:
    """It runs the step again at home, gets the error, or is killed."""
    directory = home.run(["mktemp", "-d"], user="om").stdout.strip()
    home.run(["sh", "-c", f"echo old > {directory}/result"], user="om")
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, f"os.chdir('{directory}')")
        migrate(home, job, 2)
        shim = home.run(["pgrep", "-xf", f"om-home for PID {job.pid}"]).stdout.strip()
        home.run(["prlimit", f"--fsize={LARGEST_BYTES}:", "--pid", shim])  # for its next file server
        migrate(home, job, 3)
        write = f"os.pwrite(os.open('new', os.O_WRONLY | os.O_CREAT), b'end', {LARGEST_BYTES})"
        is_done = ask(job, f"{write}; os.rename('new', 'result')") == "None"
        assert home.path_of(f"{directory}/result").stat().st_size == (LARGEST_BYTES + 3 if is_done else len("old\n"))
