"""Which busy processes teach the daemon a program that is worth placing."""

import subprocess
import sys

import pytest

from omdiscd.placement.busy_jobs import busy_job

COMPUTES = "import os, time\n{}\nwhile time.process_time() < 0.3: sum(range(100_000))\nprint(flush=True); input()"


@pytest.mark.parametrize(("reads", "is_taught"), [(0, True), (10_000, False)])
def test_a_process_with_many_reads_teaches_nothing(reads: int, is_taught: bool) -> None:
    program = COMPUTES.format(f"fd = os.open('/dev/null', 0); [os.read(fd, 1) for _ in range({reads})]")
    with subprocess.Popen([sys.executable, "-Sc", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        job = busy_job(process.pid, 0.3)
        process.communicate(b"\n")
    assert (job is not None) == is_taught
