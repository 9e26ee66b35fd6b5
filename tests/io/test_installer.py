"""setup/install.sh as the archive of `make dist` runs it, with a small library, below a DESTDIR or in an image."""

import shutil
import subprocess
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]
LIBRARY = "usr/local/lib/openmosix"
IN_AN_IMAGE = """
mount -t tmpfs none /run
for top in /etc /usr /var; do
    mkdir -p /run/layers$top/upper /run/layers$top/work
    mount -t overlay -o lowerdir=$top,upperdir=/run/layers$top/upper,workdir=/run/layers$top/work overlay $top
done
rm -f /etc/systemd/system/*.wants/omdiscd.service /etc/systemd/system/*.wants/openmosix*.service /etc/init.d/openmosix
export SYSTEMD_OFFLINE=1
"""
"""For a mount namespace: what follows changes only a copy of this system, in which systemd does not run."""
INSTALLATIONS = {
    "archive without chkconfig": """
        rm -f /lib/systemd/systemd-sysv-install
        sh setup/install.sh install-and-start
        test ! -e /etc/init.d/openmosix""",
    "postinst of the .deb": """
        printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
        sh setup/install.sh install /usr
        cat setup/daemon.sh packaging/deb/postinst | DPKG_MAINTSCRIPT_PACKAGE=openmosix sh -s configure""",
}


def write(file: Path, text: str = "") -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(0o755)


@pytest.fixture
def system(tmp_path: Path) -> Path:
    """The DESTDIR.  The archive is unpacked around it."""
    shutil.copytree(CHECKOUT / "setup", tmp_path / "setup")
    for name in ("README.md", "docs", "examples", "init.d", "packaging", "scripts"):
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


@pytest.mark.root
@pytest.mark.skipif(not (shutil.which("systemctl") and shutil.which("deb-systemd-helper")), reason="needs systemd")
@pytest.mark.parametrize("way", INSTALLATIONS)
def test_an_image_starts_the_node_at_boot(system: Path, way: str) -> None:
    write(system.parent / "library/venv/bin/omdiscd", "#!/bin/sh\nexit\nfrom omdiscd.main import main\n")
    script = f"{IN_AN_IMAGE}{INSTALLATIONS[way]}\nsystemctl is-enabled omdiscd openmosix openmosix-sleep"
    command = ["unshare", "--mount", "--net", "sh", "-ec", script]
    ended = subprocess.run(command, cwd=system.parent, capture_output=True, text=True, check=False)
    assert ended.stdout.split()[-3:] == ["enabled"] * 3, ended.stderr


def test_the_tutorial_and_its_examples_are_installed(system: Path) -> None:
    run("install", system).check_returncode()
    assert (system / "usr/local/share/doc/openmosix/docs/tutorial.md").is_file()
    assert (system / "usr/local/share/openmosix/examples/simulate").stat().st_mode & 0o111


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


@pytest.mark.parametrize(
    "job", ["", "journal/7.json", "guests/ab12/guest.json", "placers/1000/jobs/7.9.2", "standing/ab12/jobs/7.8"]
)
@pytest.mark.parametrize(
    ("version", "is_previous"), [("", False), ("0.3.20270104.21529", False), ("0.3.20270105.101939", True)]
)
def test_no_release_is_skipped_while_a_node_has_jobs(tmp_path, job, version, is_previous):
    package = tmp_path / "library/venv/lib/python3.11/site-packages/omprotocol"
    write(package / ("VERSION" if version else "__init__.py"), f"{version}\n")
    write(tmp_path / "run/placers/1000/shim.json")  # a placer without jobs
    if job:
        write(tmp_path / "run" / job)
    script = f"set -eu; OPENMOSIX_RUN_DIR={tmp_path}/run OPENMOSIX_STATE_DIR={tmp_path}/run; "
    script += f". {CHECKOUT}/setup/daemon.sh; may_upgrade {tmp_path}/library"
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    is_refused = bool(job) and not is_previous
    assert (done.returncode, "Run 'mosctl bring'" in done.stderr) == (int(is_refused), is_refused)
