"""Runs the daemon of an earlier release, taken from the git history, in a virtual node."""

import functools
import site
import subprocess
import sys
from pathlib import Path

from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess
from tests.support.capabilities import CHECKOUT

PREVIOUS_RELEASE = "15d2a9a9"
_PLACE = "/var/tmp/earlier-release"
_PACKAGES = ("omdiscd", "omprotocol", "migrated", "balancer", "moscmd", "omcompat")  # as far as the release has them


@functools.cache
def _archive(commit: str) -> bytes:
    present = subprocess.check_output(["git", "-C", CHECKOUT, "ls-tree", "--name-only", commit, *_PACKAGES], text=True)
    return subprocess.check_output(["git", "-C", CHECKOUT, "archive", commit, *present.split()])


def earlier_command(module: str) -> list[str]:
    """The command line that runs the `main` of a module, in the release that `start_release` has put on the node."""
    return [f"{_PLACE}/bin/python", "-I", "-c", f"import sys, {module}; sys.exit({module}.main())"]


def start_release(node: Node, commit: str) -> NodeProcess:
    """Start the omdiscd of `commit` in its own virtualenv, with the libraries and the CRIU of this checkout."""
    place = node.path_of(_PLACE)
    packages = place / f"lib/python{sys.version_info[0]}.{sys.version_info[1]}/site-packages"
    packages.mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", packages], input=_archive(commit), check=True)
    (packages / "libraries.pth").write_text(site.getsitepackages()[0] + "\n")
    interpreter = Path(sys.executable).resolve()
    (place / "pyvenv.cfg").write_text(f"home = {interpreter.parent}\n")
    (place / "bin").mkdir()
    (place / "bin/python").symlink_to(interpreter)
    daemon = node.popen(
        [*earlier_command("omdiscd.main"), "-n", "-i", "eth1"],
        environment={"OPENMOSIX_CRIU_DIR": str(CHECKOUT / ".criu")},
        stdout=DAEMON_LOG,
        stderr=DAEMON_LOG,
    )
    node.wait_for_daemon()
    return daemon
