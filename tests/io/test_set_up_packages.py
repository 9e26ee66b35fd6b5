"""Set-up names the missing packages of each package manager.  The managers are small stand-ins."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.capabilities import require
from tests.support.paths import CHECKOUT

SETUP = CHECKOUT / "setup"


def run_with(tmp_path: Path, commands: dict[str, str], script: str) -> subprocess.CompletedProcess[str]:
    """Run `script` with these commands, and with none of the machine's package managers."""
    for name in ("awk", "cut", "head", "id", "install", "mv", "sed", "sort", "xargs", "echo"):
        (tmp_path / name).symlink_to(shutil.which(name))
    for name, body in commands.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)
    script = f". {SETUP}/say.sh; . {SETUP}/packages.sh; . {SETUP}/criu.sh; {script}"
    environment = {"PATH": str(tmp_path)}
    return subprocess.run(["/bin/sh", "-euc", script], env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("commands", "advice"),
    [
        ({"dnf": "exit 9", "rpm": 'case "$*" in *cap* | *nl3*) exit 1; esac'}, "dnf install libcap-devel libnl3-devel"),
        ({"pacman": 'case "$*" in -S*) exit 9 ;; *cap | *nl) exit 1; esac'}, "pacman -S --needed libcap libnl"),
    ],
)
def test_missing_build_packages_are_named_before_the_build(tmp_path, commands, advice):
    done = run_with(tmp_path, commands, f"set_up_criu {tmp_path}/own")
    assert done.returncode == 1
    assert f"as root: {advice}\n" in done.stderr
    assert "fetching" not in done.stderr


def test_a_missing_command_is_named_by_its_package_there(tmp_path):
    done = run_with(tmp_path, {"dnf": "exit 9"}, 'RUNTIME_NEEDS="/no/ip=iproute2 /no/ps=procps"; set_up_packages')
    assert "as root: dnf install iproute iproute-tc procps-ng\n" in done.stderr


def test_the_advice_names_only_what_brings_the_missing_file(tmp_path):
    script = 'install_missing a /no=vim-tiny; install_missing b "/no=build-essential /no=bsdutils"'
    assert "as root: dnf install gcc gcc-c++ make /usr/bin/script\n" in run_with(tmp_path, {"dnf": ""}, script).stderr


@pytest.mark.parametrize(("version", "is_taken"), [("4.2", True), ("4.1.1", False)])
def test_a_criu_of_the_tested_minor_version_that_is_already_there_is_taken(tmp_path, version, is_taken):
    (library := tmp_path / "libcriu.so.2").touch()
    commands = {
        "criu": f"echo Version: {version}",
        "ldconfig": f"echo 'libcriu.so.2 (libc6,x86-64) => {library}'",
        "pacman": "exit 1",
    }
    done = run_with(tmp_path, commands, f"set_up_criu {tmp_path}/own")
    assert (done.returncode == 0, (tmp_path / "own/bin/criu").exists()) == (is_taken, is_taken), done.stderr
    assert is_taken or "CRIU 4.1.1 is installed; CRIU_VERSION=system" in done.stderr


@pytest.mark.parametrize(("ci", "status"), [("", 0), ("1", 1)])
def test_a_missing_program_of_the_tests_is_named_and_stops_only_ci(tmp_path, ci, status):
    done = run_with(tmp_path, {"dnf": "exit 9"}, f"OPENMOSIX_CI={ci}; install_optional tests /no=default-jdk-headless")
    assert (done.returncode, ": java-devel\n" in done.stderr) == (status, True)


@pytest.mark.parametrize("name", ["absent", "libabsent.a", "python3-absent"])
def test_a_test_is_skipped_with_the_name_of_what_it_lacks(name):
    with pytest.raises(pytest.skip.Exception, match=f"needs .* {name}$"):
        require("sh", name)
