"""The daemon's readers of /proc are not misled by the name of a process or a mount."""

import subprocess
import sys

import pytest

from omdiscd.admin.process_facts import process_of
from omdiscd.balancing import cgroups


def test_a_name_cannot_pose_as_a_line_of_the_status(tmp_path) -> None:
    (program := tmp_path / "\rTgid: 1").symlink_to("/bin/sh")
    with subprocess.Popen([program, "-c", "echo; read line"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        assert process_of(process.pid) == process.pid


@pytest.mark.root
def test_a_mount_that_is_not_utf8_hides_no_cgroup(tmp_path) -> None:
    (point := tmp_path / "caf\udce9\x1c").mkdir()
    code = "from omdiscd.balancing import cgroups; print(cgroups._mount_of('none'), cgroups._mount_of(''))"
    script = 'mount -t tmpfs none "$0" && exec "$@"'
    said = subprocess.check_output(["unshare", "-m", "sh", "-c", script, point, sys.executable, "-c", code], text=True)
    assert said == f"None {cgroups._mount_of('')}\n"
