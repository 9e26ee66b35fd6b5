"""What the benchmarks of whole commands share: running them in a virtual cluster, with and without the daemons."""

import argparse
import contextlib
import os
import shutil
import subprocess
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path

from bench.daemon_overhead import wait_for_map
from bench.spread_jobs import SPEED, give_precedence
from omlab import cgroups
from omlab.cluster import Cluster
from omlab.desk import is_desk, missing_program
from omlab.login import Login
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omprotocol.processor_count import EMULATED_VARIABLE

GIGABIT_MBIT, GIGABIT_DELAY_MS = 1000, 0.3
TIMEOUT_S = 1800.0
_CONFIG = "/etc/openmosix/openmosix.toml"


@contextlib.contextmanager
def nodes_on(
    cores: list[str], *, different_usr: bool = False, has_precedence: bool = True, desk: bool = False
) -> Iterator[Cluster]:
    """A cluster without daemons, with one node for each list of cores."""
    with Cluster(
        len(cores), start_daemon=False, cores=cores, different_usr=different_usr, real_time=True, desk=desk
    ) as cluster:
        if has_precedence:
            give_precedence(cluster)
        yield cluster


def shell(node: Node, command: str, data: bytes = b"") -> str:
    """Run a command as the ordinary user in its home directory, and return its output.  Raises if it fails."""
    argv = ["bash", "-eo", "pipefail", "-c", command]
    return node.run(argv, user=ORDINARY_USER, directory=ORDINARY_HOME, data=data, timeout_s=TIMEOUT_S).stdout


def as_user(node: Node, command: str) -> str:
    """Like `shell`.  At a desk the command is typed on a terminal, so its output includes standard error."""
    if not is_desk(node):
        return shell(node, command)
    with Login(node, ORDINARY_USER) as login:
        done = login.run(command, TIMEOUT_S)
    done.check_returncode()
    return done.stdout


@contextlib.contextmanager
def daemons(cluster: Cluster, config: str, *, host_cpus: int = 0) -> Iterator[None]:
    """Run a daemon on each node, with `config` as its openmosix.toml.  Blocks until all have finished starting.

    `host_cpus`: how many processors the nodes other than the first claim to have.
    """
    nodes = cluster.nodes.values()
    for node in nodes:
        node.path_of(_CONFIG).write_text(config)
        claim = {EMULATED_VARIABLE: str(host_cpus)} if host_cpus and node.number != 1 else None
        node.start_daemon(wait=False, environment=claim)
    for node in nodes:
        node.wait_for_daemon(TIMEOUT_S)
    for node in nodes:
        node.run(["mosctl", "setspeed", SPEED])  # the nodes share the processors, whatever speed each has measured
    wait_for_map(cluster.nodes[1], len(nodes))
    yield
    for node in nodes:
        node.kill_daemon()


def used_cpu_s(cluster: Cluster, node: int = 0) -> float:
    """The CPU time that the processes of a node, or of all nodes, have used so far."""
    groups = [group / f"node{node}" if node else group for group in cgroups.lab_groups(cluster.name)]
    for group in groups:
        if (group / "cpuacct.usage").exists():
            return int((group / "cpuacct.usage").read_text()) / 1e9
    for group in groups:
        if (group / "cgroup.controllers").exists():
            return int((group / "cpu.stat").read_text().split("usage_usec")[1].split()[0]) / 1e6
    raise RuntimeError("no cgroup of this machine counts CPU time")


def proportional_bytes(node: Node, pids: Iterable[int], name_prefix: str = "") -> int:
    """The proportional set size of those of the processes whose name begins with `name_prefix`."""
    total_kb = 0
    for path in (node.path_of(f"/proc/{pid}") for pid in pids):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            if (path / "comm").read_text().startswith(name_prefix):
                total_kb += int((path / "smaps_rollup").read_text().split("Pss:")[1].split()[0])
    return total_kb * 1024


def use_gigabit_links(cluster: Cluster) -> None:
    """Limit each node's link to 1 Gbit/s, and add 0.3 ms to each round trip between node 1 and another."""
    for node in cluster.nodes.values():
        node.limit_rate(GIGABIT_MBIT)
        if node.number != 1:
            node.delay(GIGABIT_DELAY_MS)


def add_cluster_options(parser: argparse.ArgumentParser) -> None:
    """Add --gigabit, --same-usr and --config."""
    parser.add_argument("--gigabit", action="store_true", help="links of 1 Gbit/s with 0.3 ms of delay")
    parser.add_argument("--same-usr", action="store_true", help="give all nodes the same /usr, unlike real machines")
    parser.add_argument("--config", type=_settings, metavar="FILE", help="every node's openmosix.toml (default: none)")


def writable(text: str) -> Path:
    """The type of an argument that names an output file."""
    path = Path(text)
    if path.is_dir() or not os.access(path.parent, os.W_OK):
        raise argparse.ArgumentTypeError(f"cannot write {path}")
    return path


def require(parser: argparse.ArgumentParser, packages: Iterable[str], *, desk: bool = False) -> None:
    """Exit with a usage error unless this is root on Debian, with two cores and these packages."""
    if os.geteuid() != 0 or len(os.sched_getaffinity(0)) < 2 or not shutil.which("dpkg-query"):
        parser.error("this needs root and two cores, on Debian")
    if missing := sorted(name for name in set(packages) if not _is_installed(name)):
        parser.error(f"first run: apt-get install {' '.join(missing)}")
    if desk and (lack := missing_program()):
        parser.error(lack)


def _is_installed(package: str) -> bool:
    query = ["dpkg-query", "--show", "--showformat=${db:Status-Status}", package]
    return subprocess.run(query, capture_output=True, text=True, check=False).stdout == "installed"


def _settings(path: str) -> str:
    try:
        text = Path(path).read_text()
        tomllib.loads(text)
    except (OSError, ValueError) as error:
        raise argparse.ArgumentTypeError(f"cannot read {path}: {error}") from None
    return text
