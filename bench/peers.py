"""The tools with which openMosix is compared: distcc and icecream.

Their servers run in a virtual cluster, with node 1 as the client, and end with the cluster at the latest.
"""

import contextlib
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from bench.projects import CACHE
from bench.rig import shell
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME

DISTCC, ICECREAM = "distcc", "icecream"
PACKAGES = {DISTCC: ("distcc",), ICECREAM: ("icecc",)}
_DISTCC_SLOTS = 4
_DISTCC_HOME_COMPILES_BELOW = 8
"""From so many nodes on, preprocessing for the others takes all of node 1."""
_ICECREAM_SLOTS = 2
_AS_IF_IDLE = (
    "unshare",
    "-m",
    "sh",
    "-ec",
    'cat /proc/stat >/tmp/stat; mount -B /tmp/stat /proc/stat; exec "$@"',
    "sh",
)
"""/proc/stat counts the work of all nodes, so iceccd would take an idle node for a busy one."""
_TOOLCHAIN = f"{ORDINARY_HOME}/toolchain.tar"


def with_distcc(make: str, nodes: int) -> str:
    """A make command, changed to compile with distcc on the first `nodes` nodes, with the -j that distcc advises."""
    hosts = [f"node{number}/{2 if nodes == 2 else _DISTCC_SLOTS}" for number in range(2, nodes + 1)]
    if nodes < _DISTCC_HOME_COMPILES_BELOW:
        hosts.insert(0, "localhost/2")
    variables = f"DISTCC_HOSTS='{' '.join(hosts)}' DISTCC_FALLBACK=0"
    return f"{variables} {make} -j$({variables} distcc -j) CC='distcc gcc' CXX='distcc g++'"


def with_icecream(make: str, nodes: int) -> str:
    """A make command, changed to compile with icecream.  Its README advises as many jobs as the cluster can serve."""
    return f"ICECC_VERSION={_TOOLCHAIN} {make} -j{_ICECREAM_SLOTS * nodes} CC='icecc gcc' CXX='icecc g++'"


def start_distcc(home: Node, hosts: list[Node]) -> None:
    """Start distccd on the hosts."""
    for host in hosts:
        options = f"--listen {host.address} --allow {home.address} --jobs {_DISTCC_SLOTS}"
        shell(host, f"distccd --daemon {options} --log-file distccd.log")


@contextlib.contextmanager
def icecream(cluster: Cluster) -> Iterator[None]:
    """Run the scheduler on node 1 and iceccd on all nodes.  Blocks until all have logged in."""
    home = cluster.nodes[1]
    home.path_of(_TOOLCHAIN).write_bytes(_toolchain().read_bytes())
    with contextlib.ExitStack() as servers:

        def serve(node: Node, program: str, *options: str) -> Path:
            log = f"/tmp/{program}.log"
            argv = [*_AS_IF_IDLE, program, "--interface", "eth1", "--user-uid", "icecc", *options]
            server = servers.enter_context(node.popen(argv, stdout=log, stderr=log))
            servers.callback(server.send_signal, signal.SIGKILL)
            return node.path_of(log)

        log = serve(home, "icecc-scheduler", "-vvv")
        home.wait_for(lambda: "scheduler ready" in log.read_text(), "icecream's scheduler")
        for node in cluster.nodes.values():
            serve(node, "iceccd", "--scheduler-host", home.address, "-m", str(_ICECREAM_SLOTS))
        home.wait_for(lambda: log.read_text().count("login node") >= len(cluster.nodes), "icecream's nodes")
        yield


def _toolchain() -> Path:
    """This machine's gcc, packed for icecream once for each version."""
    version = subprocess.run(["gcc", "-dumpfullversion"], capture_output=True, text=True, check=True).stdout.strip()
    directory = CACHE / f"icecream-gcc-{version}"
    if not any(directory.glob("*.tar")):
        directory.mkdir(parents=True, exist_ok=True)
        pack = ["icecc-create-env", "/usr/bin/gcc", "--compression", "none"]
        subprocess.run(pack, cwd=directory, stdout=subprocess.DEVNULL, check=True)
    return next(directory.glob("*.tar"))
