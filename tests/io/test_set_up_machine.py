"""Set-up checks the machine before it installs or builds anything."""

import os
import shlex
import shutil
import subprocess
import sys

import pytest

from migrated.linux.kernel_features import OLDEST_KERNEL
from tests.support.paths import CHECKOUT


@pytest.fixture
def run(tmp_path):
    """Runs a script beside a copy of setup/, with stand-ins for some commands."""
    shutil.copytree(CHECKOUT / "setup", tmp_path / "setup")
    (commands := tmp_path / "bin").mkdir()

    def run_script(script, release="6.12.0", **stand_ins):
        stand_ins["uname"] = f'if [ "$1" = -r ]; then echo {release}; else echo Linux x86_64; fi'
        for name, body in stand_ins.items():
            (commands / name).write_text(f"#!/bin/sh\n{body}\n")
            (commands / name).chmod(0o755)
        environment = {"PATH": f"{commands}:/usr/bin:/bin"}
        done = subprocess.run(["sh", "-euc", script], cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert sorted(os.listdir(tmp_path)) == ["bin", "setup"]
        return done

    return run_script


@pytest.mark.parametrize("release", ["5.14.0-503.el9.x86_64", f"{OLDEST_KERNEL[0]}.{OLDEST_KERNEL[1] - 1}.19"])
def test_an_old_kernel_is_refused(run, release):
    done = run("sh setup/setup.sh", release)
    assert done.returncode == 1
    assert f"needs Linux 6.1 or later, and this is {release}" in done.stderr
    assert run(". setup/say.sh; . setup/machine.sh; ANY_KERNEL=1 require_kernel", release).returncode == 0


@pytest.mark.parametrize("release", ["{}.{}.0-37-amd64".format(*OLDEST_KERNEL), "6.10.3", "10.0.0"])
def test_a_supported_kernel_is_accepted(run, release):
    assert run(". setup/say.sh; . setup/machine.sh; require_kernel", release).returncode == 0


@pytest.mark.parametrize("command", ["sh setup/setup.sh lab", "OPENMOSIX_CI=1 sh setup/setup.sh tests"])
def test_the_demo_and_ci_ask_an_ordinary_user_for_sudo(run, command):
    done = run(command, id="echo 1000")
    assert (done.returncode, done.stderr) == (1, "setup: FAILED: a virtual cluster needs root: use sudo\n")


FILTERED = """
import ctypes, os, struct, sys
allow = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))
assert not ctypes.CDLL(None).prctl(22, 2, struct.pack("HP", 1, ctypes.addressof(allow)))
os.execvp(sys.argv[1], sys.argv[1:])
"""


@pytest.mark.root
def test_set_up_and_the_doctor_name_a_seccomp_filter_that_all_processes_inherit(run):
    filtered = shlex.join([sys.executable, "-c", FILTERED])
    done = run(f"{filtered} sh setup/setup.sh lab")
    assert done.returncode == 1
    assert "networkingMode=mirrored" in done.stderr
    check = "from omdiscd.doctor.machine import inherited_filter; print(*inherited_filter())"
    said = run(f"{filtered} unshare --pid --fork --mount-proc {shlex.join([sys.executable, '-c', check])}").stdout
    assert "networkingMode=mirrored" in said


@pytest.mark.root
def test_root_without_capabilities_is_told_of_privileged_containers(run):
    done = run("setpriv --bounding-set -sys_admin sh setup/setup.sh lab")
    assert done.returncode == 1
    assert "--privileged" in done.stderr
