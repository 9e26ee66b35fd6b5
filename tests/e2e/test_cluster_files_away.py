"""A placed job sees /mfs as it would at home, whatever has become of its host's mount."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from omlab.process import PIPE
from tests.support.clusters import configure
from tests.support.placed_lab import PLACING, PlacedLab, placed_lab, processes_named

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
WHICH = "/mfs/here/tmp/which"


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[PlacedLab]:
    with placed_lab(f"{run_label}-mfs-away") as made:
        for node in (made.home, made.host):
            node.path_of("/tmp/which").write_text(f"node {node.number}\n")
        made.home.wait_for(lambda: made.home.run(["cat", WHICH], check=False).stdout, "/mfs at home")
        yield made


def restart_host(lab: PlacedLab, mfs_settings: str) -> None:
    configure(lab.host, f'{mfs_settings}{PLACING}policy = "none"\n')
    lab.daemons[lab.host].send_signal(signal.SIGTERM)
    assert lab.daemons[lab.host].wait(60) == 0
    lab.start_daemons()


def placed_shell_says(lab: PlacedLab, script: str, directory: str = "/tmp") -> str:
    command = ["mosrun", "-2", "sh", "-c", f"exec 2>&1; {script}"]
    with lab.home.popen(command, user="om", stdout=PIPE, directory=directory) as shell:
        return shell.stdout.read().decode().strip()


def until_jail_has_mount(lab: PlacedLab) -> None:
    """A jail that was built before the host's mount never gets it, so have home ask for new ones."""

    def is_mounted() -> bool:
        if placed_shell_says(lab, f"cat {WHICH}") == "node 2":
            return True
        for pid in processes_named(lab.host, "om-standing"):
            lab.host.run(["kill", "-KILL", str(pid)], check=False)
        return False

    lab.home.wait_for(is_mounted, "the host's /mfs in the jail")


def test_a_job_placed_after_a_restart_of_the_host_s_daemon_gets_no_dead_mount(lab: PlacedLab) -> None:
    until_jail_has_mount(lab)
    restart_host(lab, "")
    assert placed_shell_says(lab, "cat /mfs/1/tmp/which") == "node 1"


def test_a_placed_job_changes_the_files_of_its_host_there_and_all_others_at_home(lab: PlacedLab) -> None:
    until_jail_has_mount(lab)
    script = f"echo a > /mfs/here/tmp/own; cat /mfs/1/tmp/which {WHICH}; echo b > /mfs/home/tmp/other; cat {WHICH}"
    assert placed_shell_says(lab, script) == "node 1\nnode 2\nnode 1"
    assert (lab.host.path_of("/tmp/own").read_text(), lab.home.path_of("/tmp/other").read_text()) == ("a\n", "b\n")


def test_a_job_that_uses_mfs_comes_home_from_a_host_without_it(lab: PlacedLab) -> None:
    restart_host(lab, "enabled = false\n")
    assert placed_shell_says(lab, f"cat {WHICH}") == "node 1"
    assert placed_shell_says(lab, "cat which", "/mfs/1/tmp") == "node 1"
    program = "/mfs/1/tmp/program"
    for script in (f"cp /bin/echo {program}", "mkdir /mfs/1/tmp/made", f"exec {program} -n", f"unlink {program}"):
        assert placed_shell_says(lab, script) == ""
    assert lab.home.path_of("/tmp/made").is_dir()
    assert not lab.home.path_of("/tmp/program").exists()
