"""Virtual clusters that serve one test or one file, and the view that a node has of its cluster."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from omlab.cluster import Cluster
from omlab.node import Node
from omprotocol import control
from omprotocol.paths import Paths
from tests.support.failure_logs import shown_on_failure
from tests.support.speed import store_speed

_CONFIG = "/etc/openmosix/openmosix.toml"


@contextlib.contextmanager
def own_cluster(count: int, name: str, *, start_daemon: bool = True, **options: Any) -> Iterator[Cluster]:
    """Like `Cluster`.  With `start_daemon`, it waits until all nodes see each other.

    Each node has a stored speed, so its daemon does not measure at its start.
    """
    with Cluster(count, name=name, start_daemon=False, **options) as cluster, shown_on_failure(cluster):
        for node in cluster.nodes.values():
            configure(node)
            store_speed(node.path_of(str(Paths.state_dir)))
        if start_daemon:
            start_daemons(*cluster.nodes.values())
            wait_for_map(cluster)
        yield cluster


def memory_limit(node: Node) -> Path:
    """The file that limits the memory of a node, in either version of cgroups."""
    version_1 = node.path_of("/sys/fs/cgroup/memory/memory.limit_in_bytes")
    return version_1 if version_1.exists() else node.path_of("/sys/fs/cgroup/memory.max")


def configure(node: Node, settings: str = "") -> None:
    """Write the openmosix.toml of a node of `own_cluster`.  `settings` begin in the section `mfs`."""
    node.path_of(_CONFIG).write_text(f"[mfs]\n{settings}")


def start_daemons(*nodes: Node) -> None:
    """Start the daemons side by side, and wait until they answer."""
    for node in nodes:
        node.start_daemon(wait=False)
    for node in nodes:
        node.wait_for_daemon()


def ask(node: Node, verb: str, /, **args: object) -> dict[str, Any]:
    """Call a control verb as root, without the cost of a command.  Raises MosixError."""
    return control.request(verb, args, timeout_s=100.0, paths=Paths(run_dir=node.path_of("/run/openmosix")))


def stay(*nodes: Node) -> None:
    """Like `mosctl stay` on each node: only the test moves processes."""
    for node in nodes:
        ask(node, "admin.set", name="stay", value=True)


def map_states(node: Node) -> dict[int, str]:
    """The state of each node in the map, as `showmap` has it.  Raises MosixError if the daemon does not answer."""
    return {entry["node"]: entry["state"] for entry in ask(node, "showmap")["entries"]}


def wait_for_map(cluster: Cluster) -> None:
    """Wait until every node sees all nodes as up.  A daemon that was killed counts as up for a while, but not here."""

    def sees_all(node: Node) -> bool:
        others = {number: other for number, other in cluster.nodes.items() if number != node.number}
        running = {number: ask(other, "status")["boot_id"] for number, other in others.items()}
        known = {member["node"]: member["boot_id"] for member in ask(node, "status")["members"]}
        wanted = {number: "alive" if number in others else "self" for number in cluster.nodes}
        return known.items() >= running.items() and map_states(node) == wanted

    for node in cluster.nodes.values():
        node.wait_for(lambda node=node: sees_all(node), "all nodes in the map")
