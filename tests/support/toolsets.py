"""The pinned tools of the scorecard.

They are installed once below build/, and mounted into the user's home directory on the nodes that start commands.
"""

import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_UID

CACHE = Path(__file__).resolve().parents[2] / "build/scorecard"
_IN_HOME = f"{ORDINARY_HOME}/tools"


@dataclass(frozen=True)
class Toolset:
    """An environment with packages from conda-forge, and further packages from PyPI and npm."""

    name: str
    conda: str
    pypi: str = ""
    npm: str = ""

    @property
    def prefix(self) -> str:
        """Where the user finds the environment."""
        return f"{_IN_HOME}/{self.name}"


PYTHON = Toolset(
    "python",
    "python=3.15.1 pip=26.2.1",
    pypi="distributed==2027.1.0 duckdb==2.0.1 ipykernel==7.4.0 nbconvert==7.18.0 numba==0.68.1 pandas==3.1.2 "
    "polars==2.2.0 pytest==9.2.0 pytest-xdist==3.9.0 scikit-learn==1.10.0 snakemake==9.27.2",
)
PYTORCH = Toolset("pytorch", "python=3.14.8 pytorch-cpu=2.10.0")
NODE = Toolset("node", "nodejs=26.10.0", npm="jest@30.5.2")
JULIA = Toolset("julia", "julia=1.12.5")
R = Toolset("r", "r-base=4.5.3 r-future=1.76.0")
COMPILERS = Toolset("compilers", "gxx=16.2.0 clang=23.1.3 ccache=4.14 make=4.4.1 rust=1.96.0 go-nocgo=1.26.3")


def install(tools: Toolset) -> None:
    """Download and install the tools, unless the cache has these versions. Raises CalledProcessError."""
    directory = CACHE / "tools" / tools.name
    stamp = directory / "pinned"
    if stamp.exists() and stamp.read_text() == repr(tools):
        return
    if directory.exists():
        shutil.rmtree(directory)
    directory.parent.mkdir(parents=True, exist_ok=True)
    # Installers write the prefix into scripts and libraries, so they must see the path that the user will see.
    steps = [
        f"mount -t tmpfs home /home; mount --mkdir --no-canonicalize --bind . {_IN_HOME}; cd {_IN_HOME}",
        f"micromamba create -qy -r $PWD/.mamba -p {tools.prefix} --override-channels -c conda-forge {tools.conda}",
        f"PATH={tools.prefix}/bin:$PATH",
        tools.pypi and f"pip install -q --root-user-action=ignore {tools.pypi}",
        tools.npm and f"npm install --global --no-audit --no-fund --prefix {tools.prefix} {tools.npm}",
        f"chown -R {ORDINARY_UID}:{ORDINARY_UID} {tools.prefix}",
    ]
    print(f"installing {tools.name} in {directory}", file=sys.stderr)
    script = "\n".join(steps)
    subprocess.run(["unshare", "--mount", "sh", "-ec", script], cwd=directory.parent, stdout=sys.stderr, check=True)
    stamp.write_text(repr(tools))


def mount(node: Node) -> None:
    """Make the installed tools appear in the user's home directory on this node."""
    node.run(["mount", "--mkdir", "--bind", str(CACHE / "tools"), _IN_HOME])
