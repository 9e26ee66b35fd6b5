"""Virtual nodes with the files of another system.  They share this machine's kernel, and run no systemd."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

from omlab.cluster import Cluster
from omlab.node import Node
from tests.vm.cache import CHECKOUT
from tests.vm.debian import bootstrapped

_ENVIRONMENT = ("PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "RUNLEVEL=2", "LANG=C.UTF-8")
# /usr comes last, because the commands come from there.
_REPLACE_FILES = """
    mkdir /.upper /.work
    cp -a "$1/etc" /.etc
    cp /etc/passwd /etc/group /etc/hosts /etc/hostname /.etc
    sed -i /^openmosix:/d /.etc/group
    mkdir -p /.etc/openmosix /var/lib/apt/lists/partial /var/cache/apt/archives/partial /var/log/apt
    echo AUTODISCIF=eth1 >/.etc/openmosix/openmosix.config
    cp -a "$1/var/lib/dpkg" /var/lib
    rm -rf /etc /var/lib/dpkg/statoverride
    mv /.etc /etc
    mount -t overlay -o "lowerdir=$1/usr,upperdir=/.upper,workdir=/.work" overlay /usr
"""


def built(pattern: str) -> Path:
    """A file of `make dist`."""
    assert (CHECKOUT / "dist/SHA256SUMS").exists(), "run 'make dist' first"
    (file,) = (CHECKOUT / "dist").glob(pattern)
    return file


def minimal_debian_13() -> Path:
    return bootstrapped("minimal", 13, Path(__file__).with_name("bootstrap.sh"))


class System:
    """A node whose PATH has nothing of the checkout."""

    def __init__(self, node: Node, tree: Path) -> None:
        self.node, self.number = node, node.number
        node.run(["sh", "-ec", _REPLACE_FILES, "sh", str(tree)])

    def _run(self, user: str, script: str) -> str:
        command = ["/usr/bin/env", *_ENVIRONMENT, "bash", "-ec", f"cd; exec 2>&1; {script}"]
        output = self.node.run(command, user=user, timeout_s=600).stdout.strip()
        print(f"{user}@node{self.number}: {script}\n{output}")  # shown if the scenario fails
        return output

    def root(self, script: str) -> str:
        """The output of a script that must succeed."""
        return self._run("root", script)

    def user(self, script: str) -> str:
        return self._run("om", script)

    def wait_until(self, condition: str) -> None:
        self.user(f"until {condition}; do ((SECONDS < 180)); sleep 1; done")

    def start(self, command: str, output: str) -> int:
        """Start a job of the user, and wait for its first output.  Returns its PID."""
        pid = int(self.user(f"rm -f {output}; setsid {command} >{output} 2>&1 </dev/null & echo $!"))
        self.wait_until(f"[ -s {output} ]")
        return pid

    def where(self, pid: int) -> int:
        return int(self.root(f"cat /run/openmosix/hpc/pid/{pid}/where")) or self.number

    def put(self, file: Path) -> str:
        """Copy a file into the node, and return its path there."""
        shutil.copyfile(file, self.node.path_of(f"/tmp/{file.name}"))
        return f"/tmp/{file.name}"

    def apt_install(self, package: Path) -> None:
        self.root(f"apt-get install -y {self.put(package)}")


@contextlib.contextmanager
def systems(*trees: Path) -> Iterator[list[System]]:
    """A node for each root file system.  They have neither openMosix nor a way to a mirror."""
    with Cluster(len(trees), start_daemon=False, same_key=False) as cluster:
        yield [System(node, tree) for node, tree in zip(cluster.nodes.values(), trees, strict=True)]


def meet(one: System, two: System) -> None:
    for system in (one, two):
        system.wait_until("[ -d /mfs/1/etc ] && [ -d /mfs/2/etc ]")


def join(one: System, two: System) -> None:
    two.root(one.root("mosctl invite 2>/dev/null"))
    meet(one, two)
