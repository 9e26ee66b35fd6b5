"""setup/install.sh as the archive of `make dist` runs it, with a small library, below a DESTDIR."""

import shutil
import subprocess
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]
LIBRARY = "usr/local/lib/openmosix"


def write(file: Path, text: str = "") -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(0o755)


@pytest.fixture
def system(tmp_path: Path) -> Path:
    """The DESTDIR.  The archive is unpacked around it."""
    shutil.copytree(CHECKOUT / "setup", tmp_path / "setup")
    for name in ("docs", "init.d", "packaging", "scripts"):
        (tmp_path / name).symlink_to(CHECKOUT / name)
    for name in ("criu/bin/criu", "criu/lib/libcriu.so.2", "python/python3", "venv/bin/python"):
        write(tmp_path / "library" / name, "#!/bin/sh\n")
    write(tmp_path / "library/venv/bin/mps", "#!/usr/lib/openmosix/venv/bin/python -I\nfrom moscmd.mps import main\n")
    return tmp_path / "system"


def run(action: str, system: Path) -> subprocess.CompletedProcess[str]:
    command = ["sh", system.parent / "setup/install.sh", action, "/usr/local", system]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("has_chkconfig", [False, True])
def test_an_upgrade_on_fedora_leaves_init_d_to_chkconfig(system: Path, has_chkconfig: bool) -> None:
    write(system / "etc/redhat-release")
    if has_chkconfig:
        (system / "etc/rc.d/init.d").mkdir(parents=True)
        (system / "etc/init.d").symlink_to("rc.d/init.d")
    write(system / "etc/init.d/openmosix")
    write(system / LIBRARY / "installed-files", "/etc/init.d/openmosix\n")

    run("install", system).check_returncode()
    assert (system / "etc/init.d").exists() == has_chkconfig
    assert (system / "etc/rc.d/init.d/openmosix").read_text() == (CHECKOUT / "init.d/openmosix").read_text()
    assert (system / "usr/local/bin/mps").read_text().startswith(f"#!/{LIBRARY}/venv/bin/python -I\n")

    run("uninstall", system).check_returncode()
    assert [path.name for path in system.rglob("*") if not path.is_dir()] == ["redhat-release"]


def test_an_archive_that_does_not_run_here_replaces_nothing(system: Path) -> None:
    write(system / LIBRARY / "python/python3", "the installed one")
    write(system.parent / "library/venv/bin/python", "#!/bin/sh\necho GLIBC_2.36 not found; exit 1\n")
    refused = run("install", system)
    assert refused.returncode == 1
    assert "GLIBC_2.36 not found" in refused.stderr
    assert [path.read_text() for path in system.rglob("*") if not path.is_dir()] == ["the installed one"]


def test_the_python_of_an_installation_does_not_get_the_users_path(system: Path, monkeypatch) -> None:
    """With the checkout on that path, pip would skip openMosix, and no command would be installed."""
    monkeypatch.setenv("PYTHONPATH", str(CHECKOUT))
    write(system.parent / "library/venv/bin/python", f'#!/bin/sh\necho "${{PYTHONPATH-unset}}" >{system}.seen\n')
    run("install", system).check_returncode()
    assert Path(f"{system}.seen").read_text() == "unset\n"
