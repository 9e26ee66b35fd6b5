"""The short form of `make restarts`: jobs go on after a reboot and after a power cut, on a new node each time."""

import pytest

from omlab.process import PIPE
from tests.e2e.conftest import read_line
from tests.restarts.jobs import JOBS
from tests.restarts.machine import JOBS_DIRECTORY, RebootingMachine
from tests.restarts.trial import RIGHT, try_jobs
from tests.support.disks import empty_disk

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.mark.slow
def test_jobs_are_right_after_a_reboot_and_after_a_power_cut(run_label: str) -> None:
    names = "sort", "forkserver-away"
    trials = try_jobs([job for job in JOBS if job.name in names], f"{run_label}-restarts")
    results = {trial.job.name: (trial.after_reboot, trial.after_power_cut) for trial in trials}
    assert results == dict.fromkeys(names, (RIGHT, RIGHT)), [trial.said for trial in trials]


def test_a_file_that_was_closed_before_a_save_survives_a_power_cut(run_label: str) -> None:
    as_user = {"user": "om", "directory": JOBS_DIRECTORY}
    with empty_disk("ext4") as disk:
        machine = RebootingMachine(f"{run_label}-power", disk, has_tools=False)
        script = "echo result >closed; echo ready; exec sleep 1000"
        with machine.booted() as node, node.popen(["sh", "-c", script], stdout=PIPE, **as_user) as job:
            assert read_line(job) == "ready"
            node.run(["migrate", str(job.pid), "checkpoint"], **as_user)
            machine.cut_power(node)
        with machine.booted() as node:
            assert node.path_of(f"{JOBS_DIRECTORY}/closed").read_text() == "result\n"
