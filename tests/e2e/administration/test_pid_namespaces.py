"""A client in another PID namespace never reaches the process that has its number in the daemon's."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.support.clusters import ask

HPC = "/run/openmosix/hpc"
WHY = "another PID namespace"


@pytest.fixture
def home(cluster: Cluster) -> Node:
    return cluster.nodes[1]


@pytest.fixture
def bystander(home: Node) -> Iterator[int]:
    """A process of the user, which no test may move or lock."""
    with home.popen(["sleep", "600"], user="om") as process:
        yield process.pid
        facts = ask(home, "process.get", pid=process.pid, cantmove=False)
        assert (facts["where"], facts["lock"]) == (0, False)


def in_sandbox(home: Node, next_pid: int, script: str) -> subprocess.CompletedProcess[str]:
    """Run the script as the user in a PID namespace, where the next process gets `next_pid`."""
    sandbox = ["unshare", "--map-current-user", "--keep-caps", "--pid", "--fork", "--mount-proc"]
    numbered = f"echo {next_pid - 1} >/proc/sys/kernel/ns_last_pid; {script}; exit $?"
    return home.run([*sandbox, "sh", "-c", numbered], user="om", check=False)


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("migrate $! 2", WHY),
        ("mosctl explain $!", WHY),
        (f"echo 2 >{HPC}/pid/$!/goto", "Permission denied"),
        (f"echo 1 >{HPC}/pid/$!/lock", "Permission denied"),
        (f"cat {HPC}/pid/$!/where", "Permission denied"),
    ],
)
def test_a_pid_of_a_sandbox_is_refused(home: Node, bystander: int, command: str, message: str) -> None:
    done = in_sandbox(home, bystander, f"sleep 600 & {command}")
    assert done.returncode
    assert message in done.stderr


@pytest.mark.parametrize("command", ["nomig", "mosrun --wide", "mosrun -2"])
def test_mosrun_in_a_sandbox_runs_its_program_at_home(home: Node, bystander: int, command: str) -> None:
    done = in_sandbox(home, bystander, f"{command} sh -c 'echo $$; cat {HPC}/pid/self/where; exit 7'")
    assert (done.returncode, done.stdout) == (7, f"{bystander}\n0\n")
    assert "the program runs at home" in done.stderr
    assert WHY in done.stderr


def test_the_lists_of_a_sandbox_show_no_node_of_another_process(home: Node) -> None:
    with home.popen(["sleep", "600"], user="om") as away:
        ask(home, "migrate", pid=away.pid, to=2)
        done = in_sandbox(home, away.pid, "sleep 600 & mps --json -p $!; mtop --once -p $!")
    listed, table = done.stdout.split("\n", 1)
    assert [row["node"] for row in json.loads(listed)["data"]] == [-1]
    assert table.splitlines()[-1].split()[:3] == [str(away.pid), "om", "-1"]
    assert WHY in done.stderr
    assert WHY in table


def test_a_command_outside_the_daemons_namespace_is_refused(home: Node, bystander: int) -> None:
    command = [Path(sys.executable).with_name("migrate"), str(bystander), "2"]
    environment = os.environ | {"OPENMOSIX_RUN_DIR": str(home.path_of("/run/openmosix"))}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 255
    assert WHY in done.stderr
    with pytest.raises(PermissionError):
        home.path_of(f"{HPC}/pid/{bystander}/lock").write_text("1")
