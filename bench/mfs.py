"""What file operations cost through MFS, beside sshfs over the same link, at two sizes.

    python -m bench.mfs [--rounds N] [--files N,N] [--no-sshfs] [--write]

One program (`bench/mfs_job.py`) of an ordinary user works on files in node 1's ext4: at home, as a moved job, and on
node 2 through /mfs and through sshfs.  Each node has one core.  Every run has new files, which only node 1 has cached.
The CPU time is that of both nodes.  A round trip takes one of the packets that node 1 receives.  Other load on the
machine changes both less than the elapsed time.  Needs root, two idle cores, sshfs and openssh-server.
"""

import argparse
import contextlib
import itertools
import signal
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from bench import mfs_job, rig
from bench.page import markdown_table, publish
from bench.spread_jobs import PYTHON, one_core_each
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omlab.process import PIPE, NodeProcess
from tests.support.disks import cover_tmp

HOME, AWAY, CLUSTER, SSHFS = "at home", "away", "/mfs", "sshfs"
_ROOTS = {HOME: "", AWAY: "", CLUSTER: "/mfs/1", SSHFS: "/mnt/sshfs"}
"""Where each way shows the files of node 1."""
OPERATIONS = {
    "stat": "stat",
    "stat missing names": "stat_missing",
    "ls -lR": "list_long",
    "read small files": "read",
    "read them again": "read",
    "create small files": "create",
    "remove them": "remove",
    "read a large file": "read_large",
    "read scattered pages": "read_scattered",
    "write a large file": "write_large",
    "write it in pages": "write_in_pages",
}
"""The methods of `FileWork`, by the name of their row."""
_PROGRAM, _ERRORS = "/var/tmp/mfs_job.py", "/var/tmp/mfs_job.errors"
_CONFIG = "[accounts]\nsame_people = true\n"
_SETTLE_S = 1.1
"""MFS caches less of a file that has changed within the last second."""
_SERVE_SSH = f"""\
cd /var/tmp; mkdir -p /run/sshd; ssh-keygen -q -t ed25519 -N '' -f key
exec /usr/sbin/sshd -D -e -f /dev/null -h /var/tmp/key -o ListenAddress=$1 -o AuthorizedKeysFile=/var/tmp/key.pub \
    -o StrictModes=no -o PidFile=none -o 'Subsystem=sftp setpriv --reuid={ORDINARY_USER} --regid={ORDINARY_USER} \
    --clear-groups /usr/lib/openssh/sftp-server'
"""
_MOUNT_SSHFS = f"""\
umask 77; cat >/var/tmp/key; mkdir -p {_ROOTS[SSHFS]}; chmod 755 /mnt
exec sshfs root@$1:/ {_ROOTS[SSHFS]} -o IdentityFile=/var/tmp/key,StrictHostKeyChecking=no \
    -o UserKnownHostsFile=/dev/null,allow_other,default_permissions >/var/tmp/sshfs.log 2>&1
"""


class FileCost(NamedTuple):
    """Of one operation on all its files."""

    elapsed_s: float
    cpu_s: float
    packets: float


class FileWorker:
    """A running `mfs_job`, which finds the files of node 1 below `root`."""

    def __init__(self, cluster: Cluster, node: Node, process: NodeProcess, root: str) -> None:
        self._cluster, self._node, self._process, self._root = cluster, node, process, root
        self._answer()

    def run(self, operation: str, directory: str, files: int) -> FileCost:
        """Raises RuntimeError if the result is wrong."""
        cpu_s, packets = rig.used_cpu_s(self._cluster), self._packets()
        self._process.stdin.write(f"{operation} {self._root}{directory} {files}\n".encode())
        return FileCost(float(self._answer()), rig.used_cpu_s(self._cluster) - cpu_s, self._packets() - packets)

    def _packets(self) -> int:
        devices = Path(f"/proc/{self._cluster.nodes[1].init_pid}/net/dev").read_text()
        return int(devices.partition("eth1:")[2].split()[1])

    def _answer(self) -> bytes:
        if not (line := self._process.stdout.readline()):
            raise RuntimeError(f"the job has ended:\n{self._node.path_of(_ERRORS).read_text()}")
        return line


@contextlib.contextmanager
def _started(cluster: Cluster, way: str) -> Iterator[FileWorker]:
    """Raises RuntimeError if the job is not where it belongs in the end."""
    node = cluster.nodes[1 if way in (HOME, AWAY) else 2]
    node.path_of(_PROGRAM).write_bytes(Path(mfs_job.__file__).read_bytes())
    streams = {"stdin": PIPE, "stdout": PIPE, "stderr": _ERRORS}
    with node.popen([PYTHON, _PROGRAM], user=ORDINARY_USER, directory=ORDINARY_HOME, **streams) as process:
        worker = FileWorker(cluster, node, process, _ROOTS[way])
        if way == AWAY:
            node.run(["migrate", str(process.pid), "2"])
        yield worker
        where = node.run(["cat", f"/run/openmosix/hpc/pid/{process.pid}/where"]).stdout.strip()
        if where != ("2" if way == AWAY else "0"):
            raise RuntimeError(f"the job has moved to node {where}:\n{cluster.logs()}")
        process.communicate()


@contextlib.contextmanager
def _sshfs(home: Node, host: Node) -> Iterator[None]:
    """Mount the files of `home` on `host`, with sshfs's default cipher and caches."""
    log = "/var/tmp/sshd.log"
    with home.popen(["sh", "-ec", _SERVE_SSH, "-", home.address], stdout=log, stderr=log) as server:
        try:
            home.wait_for(lambda: "Server listening" in home.path_of(log).read_text(), "sshd")
            host.run(["sh", "-ec", _MOUNT_SSHFS, "-", home.address], data=home.path_of("/var/tmp/key").read_bytes())
            yield
        finally:
            server.send_signal(signal.SIGTERM)


def _run_once(cluster: Cluster, way: str, directory: str, files: int) -> dict[str, FileCost]:
    with _started(cluster, HOME) as worker:
        worker.run("prepare", directory, files)
    prepared_s = time.monotonic()
    with _started(cluster, way) as worker:
        worker.run("warm_up", directory, files)
        time.sleep(max(0.0, prepared_s + _SETTLE_S - time.monotonic()))
        costs = {row: worker.run(operation, directory, files) for row, operation in OPERATIONS.items()}
    cluster.nodes[1].run(["rm", "-r", directory])
    return costs


def measure(rounds: int, sizes: list[int], ways: list[str]) -> str:
    """Run the benchmark and return its table.  Raises RuntimeError for a wrong result."""
    costs: dict[tuple[str, int, str], list[FileCost]] = defaultdict(list)
    with rig.nodes_on(one_core_each(2)) as cluster, contextlib.ExitStack() as stack:
        home, host = cluster.nodes.values()
        cover_tmp(home, "ext4")
        stack.enter_context(rig.daemons(cluster, _CONFIG))
        for node in (home, host):
            node.run(["mosctl", "stay"])
        host.wait_for(lambda: not host.run(["ls", _ROOTS[CLUSTER]], check=False).returncode, "/mfs")
        if SSHFS in ways:
            stack.enter_context(_sshfs(home, host))
        for number in range(rounds):
            print(f"round {number + 1} of {rounds}", file=sys.stderr)
            for files, way in itertools.product(sizes, reversed(ways) if number % 2 else ways):
                directory = f"/tmp/{number}-{files}-{ways.index(way)}"
                for row, cost in _run_once(cluster, way, directory, files).items():
                    costs[row, files, way].append(cost)
    cases = itertools.product(OPERATIONS, sizes)
    lines = ([row, str(files), *(_cell(costs[row, files, way], way) for way in ways)] for row, files in cases)
    return markdown_table(["operation", "files", *ways], lines)


def _cell(costs: list[FileCost], way: str) -> str:
    elapsed_s, cpu_s, packets = (statistics.median(values) for values in zip(*costs, strict=True))
    return f"{elapsed_s * 1e3:.0f}" + ("" if way == HOME else f", {cpu_s * 1e3:.0f}, {packets:.0f}")


def _sizes(text: str) -> list[int]:
    if not all(word.isdecimal() and 1 <= int(word) <= 20_000 for word in text.split(",")):
        raise argparse.ArgumentTypeError("numbers from 1 to 20000, with commas between them")
    return list(dict.fromkeys(map(int, text.split(","))))


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.mfs", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--files", type=_sizes, default=[200, 2000], metavar="N,...", help="default: 200,2000")
    parser.add_argument("--no-sshfs", action="store_true", help="leave out its column")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/dev/measurements.md")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    rig.require(parser, ["e2fsprogs", *([] if options.no_sshfs else ["sshfs", "openssh-server"])])
    ways = [way for way in _ROOTS if way != SSHFS or not options.no_sshfs]
    publish(parser.prog, measure(options.rounds, options.files, ways), writes=options.write)


if __name__ == "__main__":
    main()
