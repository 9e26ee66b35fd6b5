"""A placed job sees /mfs as it would at home, whatever has become of its host's mount."""

import signal
from collections.abc import Iterator

import pytest

from omlab.process import PIPE
from tests.support.clusters import configure
from tests.support.placed_lab import PLACING, PlacedLab, placed_lab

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


def test_the_first_jail_of_a_new_host_has_its_mount(lab: PlacedLab) -> None:
    assert placed_shell_says(lab, f"cat {WHICH}") == "node 2"


def test_a_placed_job_is_its_user_at_home_and_a_stranger_on_its_host(lab: PlacedLab) -> None:
    for node in (lab.home, lab.host):
        node.run(["sh", "-c", "umask 77; cat /tmp/which > /tmp/private"], user="om")
    said = placed_shell_says(lab, f"cat /mfs/home/tmp/private /mfs/here/tmp/private {WHICH}")
    assert said.splitlines() == ["node 1", "cat: /mfs/here/tmp/private: Permission denied", "node 2"]


def test_a_placed_walker_finds_no_node(lab: PlacedLab) -> None:
    found = placed_shell_says(lab, f"find /mfs /run/openmosix/mnt -maxdepth 3; cat {WHICH}")
    assert found.splitlines() == ["/mfs", "/run/openmosix/mnt", "/run/openmosix/mnt/mfs", "node 2"]


@pytest.mark.slow
def test_a_job_placed_after_a_restart_of_the_host_s_daemon_gets_no_dead_mount(lab: PlacedLab) -> None:
    restart_host(lab, "")
    assert placed_shell_says(lab, f"cat /mfs/1/tmp/which {WHICH}") == "node 1\nnode 2"


def test_a_placed_job_changes_the_files_of_its_host_there_and_all_others_at_home(lab: PlacedLab) -> None:
    script = f"echo a > /mfs/here/tmp/own; cat /mfs/1/tmp/which {WHICH}; echo b > /mfs/home/tmp/other; cat {WHICH}"
    assert placed_shell_says(lab, script) == "node 1\nnode 2\nnode 1"
    assert (lab.host.path_of("/tmp/own").read_text(), lab.home.path_of("/tmp/other").read_text()) == ("a\n", "b\n")


@pytest.mark.slow
def test_a_jail_is_replaced_when_its_host_s_mount_comes_late(lab: PlacedLab) -> None:
    mount_point = "/run/openmosix/mnt/mfs"
    lab.host.run(["mount", "--bind", "/mnt", mount_point])  # to a new jail, this looks like no mount
    lab.wait_until_placing()
    assert placed_shell_says(lab, f"cat {WHICH}") == "node 1"
    lab.host.run(["umount", mount_point])
    lab.wait_until_placing()
    assert placed_shell_says(lab, f"cat {WHICH}") == "node 2"


@pytest.mark.slow
def test_a_job_that_uses_mfs_comes_home_from_a_host_without_it(lab: PlacedLab) -> None:
    restart_host(lab, "enabled = false\n")
    assert placed_shell_says(lab, f"cat {WHICH}") == "node 1"
    assert placed_shell_says(lab, "cat which", "/mfs/1/tmp") == "node 1"
    program = "/mfs/1/tmp/program"
    for script in (f"cp /bin/echo {program}", "mkdir /mfs/1/tmp/made", f"exec {program} -n", f"unlink {program}"):
        assert placed_shell_says(lab, script) == ""
    assert lab.home.path_of("/tmp/made").is_dir()
    assert not lab.home.path_of("/tmp/program").exists()
