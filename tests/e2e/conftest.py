"""A virtual cluster of three nodes shared by the end-to-end tests, and their helper functions."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.support.clusters import ask as request
from tests.support.clusters import start_daemons, stay, wait_for_map
from tests.support.disks import ALL, cover_tmp, shared_out
from tests.support.failure_logs import shown_on_failure
from tests.support.shell_screen import Screen

PROGRAMS = Path(__file__).parent / "programs"
PYTHON = "/usr/bin/python3"
IS_AWAY = r"'Seccomp:\t0' not in open('/proc/self/status').read()"
"""An expression for the job to evaluate."""
_ENDING_S = 3.0
FIRST_POINTS_ONLY = "[migration]\npoint_share = 0.001\nhold_output_s = 0.05\n"
"""So that a test neither waits for held output, nor holds a recovery point at the fault point of a move."""


@pytest.fixture(scope="package")
def shared_cluster(run_label: str) -> Iterator[Cluster]:
    with Cluster(3, name=f"{run_label}-e2e", start_daemon=False) as made, shown_on_failure(made):
        for node in made.nodes.values():
            with node.path_of("/etc/openmosix/openmosix.toml").open("a") as config:
                config.write(FIRST_POINTS_ONLY + ("merge_pages = true\n" if node.number == 2 else ""))
        start_daemons(*made.nodes.values())
        stay(*made.nodes.values())
        for source in filter(Path.is_file, PROGRAMS.iterdir()):
            for node in made.nodes.values():
                node.path_of(f"/tmp/{source.name}").write_bytes(source.read_bytes())
        yield made


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Iterator[Cluster]:
    """The cluster, once all nodes see each other: an earlier test may have restarted a daemon.

    No process is away when a test begins, whichever test came before it.
    """
    wait_for_map(shared_cluster)
    yield shared_cluster
    _end_guests(shared_cluster)


def _end_guests(cluster: Cluster) -> None:
    """Wait until no shim is left.  Kill the guests that do not end by themselves, such as sleeping orphans."""
    kill_at_s = time.monotonic() + _ENDING_S

    def is_empty(node: Node) -> bool:
        run_dir = node.path_of("/run/openmosix")
        guests = list(run_dir.glob("guests/*/guest.json"))
        if guests and time.monotonic() > kill_at_s:
            shims = [str(json.loads(guest.read_text())["shim_pid"]) for guest in guests]
            node.run(["kill", "-KILL", *shims], check=False)
        return not guests and not list(run_dir.glob("away/*/control"))

    cluster.wait_for(
        lambda: not [node for node in cluster.nodes.values() if not is_empty(node)], "the end of all shims"
    )


def tmp_on_disk(usual: str, kinds: tuple[str, ...] = ALL) -> object:
    """A fixture that puts /tmp of node 1 on another file system for all tests of a file.  See `shared_out`."""

    @pytest.fixture(scope="module", autouse=True, params=shared_out(usual, kinds))
    def disk(shared_cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[str]:
        cover_tmp(shared_cluster.nodes[1], request.param)
        yield request.param
        shared_cluster.nodes[1].run(["umount", "--lazy", "/tmp"])

    return disk


@pytest.fixture
def home(cluster: Cluster) -> Node:
    return cluster.nodes[1]


@pytest.fixture
def screen(home: Node) -> Iterator[Screen]:
    made = Screen(home, "om")
    yield made
    made.close()


def start(node: Node, *argv: str, user: str | None = None, stdin: str = PIPE, stdout: str = PIPE) -> NodeProcess:
    """Start a program with pipes, and wait for its first line of output."""
    process = node.popen(
        list(argv), user=user, stdin=stdin, stdout=stdout, stderr=f"/tmp/stderr-{user}", directory="/tmp"
    )
    if process.stdout is not None and (said := read_line(process)) != "ready":
        process.close()
        pytest.fail(f"{argv} said {said!r}: {node.path_of(f'/tmp/stderr-{user}').read_text()}")
    return process


def read_line(process: NodeProcess) -> str:
    """The next line of its output; "" at its end."""
    assert process.stdout is not None
    line = b""
    while not line.endswith(b"\n"):
        byte = process.stdout.read(1)
        if not byte:
            break
        line += byte
    return line.decode().rstrip("\n")


def ask(process: NodeProcess, word: str) -> str:
    """Write a word to the program's standard input and return the line it answers."""
    assert process.stdin is not None
    process.stdin.write(word.encode() + b"\n")
    return read_line(process)


def migrate(node: Node, process: NodeProcess, to: int | str, user: str | None = None) -> None:
    """Move the process: with the `migrate` command of `user`, or else by root's request to the daemon."""
    if user is None:
        request(node, "migrate", pid=process.pid, to=to)
    else:
        node.run(["migrate", str(process.pid), str(to)], user=user)


def status_field(node: Node, process: NodeProcess, name: str) -> str:
    """A field of /proc/PID/status at home."""
    lines = Path(f"/proc/{process.host_pid}/status").read_text().splitlines()
    return next(line.split(":", 1)[1].strip() for line in lines if line.startswith(name + ":"))
