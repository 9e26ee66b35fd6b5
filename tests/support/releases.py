"""Runs the daemon of an earlier release, taken from the git history, in a virtual node.

It runs as its users had it: in the system's Python, with the libraries of the previous release's lock file.
`python -m tests.support.releases` installs those below build/.
"""

import functools
import subprocess
import sys
import tempfile
from pathlib import Path

from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess
from tests.support.capabilities import CHECKOUT, missing_history
from tests.support.interpreter import PYTHON

PREVIOUS_RELEASE = "15d2a9a9"
_PLACE = "/var/tmp/earlier-release"
_PACKAGES = ("omdiscd", "omprotocol", "migrated", "balancer", "moscmd", "omcompat")  # as far as the release has them


_PYTHON = Path(PYTHON).resolve()
_LIBRARIES = CHECKOUT / f"build/libraries-{PREVIOUS_RELEASE}-{_PYTHON.name}"


def install_libraries() -> None:
    """Install the libraries of the previous release, unless they are there or the clone lacks that release."""
    if _LIBRARIES.exists() or missing_history():
        return
    lock = subprocess.check_output(["git", "-C", CHECKOUT, "show", f"{PREVIOUS_RELEASE}:requirements.lock"])
    _LIBRARIES.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=_LIBRARIES.parent) as work:
        Path(work, "lock").write_bytes(lock)
        install = "install --quiet --no-deps --require-hashes --only-binary :all: --root-user-action ignore -r lock"
        pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", _PYTHON]
        subprocess.run([*pip, *install.split(), "--target", "new"], cwd=work, check=True, timeout=600)
        Path(work, "new").rename(_LIBRARIES)


@functools.cache
def _archive(commit: str) -> bytes:
    present = subprocess.check_output(["git", "-C", CHECKOUT, "ls-tree", "--name-only", commit, *_PACKAGES], text=True)
    return subprocess.check_output(["git", "-C", CHECKOUT, "archive", commit, *present.split()])


def earlier_command(module: str) -> list[str]:
    """The command line that runs the `main` of a module, in the release that `start_release` has put on the node."""
    return [f"{_PLACE}/bin/python", "-I", "-c", f"import sys, {module}; sys.exit({module}.main())"]


def start_release(node: Node, commit: str) -> NodeProcess:
    """Start the omdiscd of `commit` in its own virtualenv, with the CRIU of this checkout."""
    place = node.path_of(_PLACE)
    packages = place / f"lib/{_PYTHON.name}/site-packages"
    packages.mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", packages], input=_archive(commit), check=True)
    (packages / "libraries.pth").write_text(f"{_LIBRARIES}\n")
    (place / "pyvenv.cfg").write_text(f"home = {_PYTHON.parent}\n")
    (place / "bin").mkdir()
    (place / "bin/python").symlink_to(_PYTHON)
    daemon = node.popen(
        [*earlier_command("omdiscd.main"), "-n", "-i", "eth1"],
        environment={"OPENMOSIX_CRIU_DIR": str(CHECKOUT / ".criu")},
        stdout=DAEMON_LOG,
        stderr=DAEMON_LOG,
    )
    node.wait_for_daemon()
    return daemon


if __name__ == "__main__":
    install_libraries()
