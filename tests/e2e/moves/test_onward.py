"""Migrating on from host to host, and coming home with children."""

import signal

import pytest

from migrated.linux.syscalls import CAP_SYS_RESOURCE, has_capability
from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def where(node: Node, pid: int) -> int:
    return int(node.path_of(f"/run/openmosix/hpc/pid/{pid}/where").read_text())


def guests(node: Node) -> int:
    return len(list(node.path_of("/run/openmosix/guests").glob("*/guest.json")))


@pytest.mark.parametrize(("user", "threads"), [slow(None, 0), ("om", 3)])
def test_a_process_migrates_on_from_host_to_host(home: Node, cluster: Cluster, user: str | None, threads: int) -> None:
    with start(home, PYTHON, "/tmp/answers.py", f"/tmp/log-on-{user}", str(threads), user=user) as process:
        identity = ask(process, "identity")
        before = guests(cluster.nodes[2])
        for turn, node in enumerate((2, 3, 2, 3)):
            migrate(home, process, node, user)
            assert where(home, process.pid) == node
            assert ask(process, "identity") == identity
            assert ask(process, "check") == "ok"
            assert ask(process, f"log {turn}") == "logged"
            process.send_signal(signal.SIGUSR1)
            home.wait_for(lambda turn=turn: ask(process, "caught").count("10") == turn + 1, "the signal")
            if threads:
                assert ask(process, "threads") == str(threads + 1)
        home.wait_for(lambda: guests(cluster.nodes[2]) <= before, "the end of the guest on node 2")
        migrate(home, process, "home", user)
        assert where(home, process.pid) == 0
        assert ask(process, "check") == "ok"
        assert home.path_of(f"/tmp/log-on-{user}").read_text() == "0\n1\n2\n3\n"
        assert ask(process, "exit 5") == ""
        assert process.wait() == 5


@pytest.mark.slow
def test_a_child_that_was_forked_away_comes_home_in_place_and_can_leave_alone(home: Node) -> None:
    with start(home, "sh", "-c", f"{PYTHON} /tmp/answers.py; exit", user="om") as shell:
        parent = home.run(["pgrep", "-P", str(shell.pid)]).stdout.strip()
        home.run(["migrate", parent, "2"])
        assert ask(shell, "child") == "started"
        home.wait_for(lambda: home.run(["pgrep", "-P", parent, "om-children"], check=False).stdout, "the proxy child")
        explained = home.run(["mosctl", "explain", str(shell.pid)]).stdout
        assert "vfork" not in explained
        home.run(["migrate", parent, "home"])
        child = home.run(["pgrep", "-P", parent]).stdout.strip()
        home.run(["migrate", child, "3"])
        assert (where(home, int(parent)), where(home, int(child))) == (0, 3)
        assert ask(shell, "child-says hello") == "hello"
        assert ask(shell, "child-ends") == "4"


def test_a_recall_arrives_after_a_child_has_joined_a_group_whose_leader_has_ended(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, "leader, member = (os.fork() or (libc.prctl(1, 9), libc.pause()) for _ in 'ab'); 0")
        migrate(home, job, 2)
        ask(job, "os.setpgid(leader, leader), os.setpgid(member, leader), os.kill(leader, 9), os.wait()")
        assert ask(job, "os.getpriority(os.PRIO_USER, 0); os.getpgid(member) == leader") == "True"
        assert ask(job, "os.killpg(leader, 15); os.wait() == (member, 15)") == "True"


def test_what_a_process_leaves_running_lives_on(home: Node) -> None:
    script = 'echo ready; read go; (sleep 1; echo late > /tmp/late; echo "late to the pipe") & exit 6'
    with start(home, "/bin/bash", "-c", script, user="om") as process:
        migrate(home, process, 2, "om")
        assert process.stdin is not None
        process.stdin.write(b"go\n")
        assert process.wait() == 6
        assert read_line(process) == "late to the pipe"
        assert home.path_of("/tmp/late").read_text() == "late\n"
        assert read_line(process) == ""


def test_a_pipe_end_that_the_body_closes_is_closed_at_home(home: Node) -> None:
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        assert ask(process, "close-output /tmp/closed") == ""
        home.wait_for(lambda: home.path_of("/tmp/closed").exists(), "the body after its output")
        migrate(home, process, "home", "om")
        assert process.stdin is not None
        process.stdin.close()
        assert process.wait() == 3


@pytest.mark.slow
def test_a_worker_that_ends_away_leaves_the_connections_of_its_parent_open(home: Node) -> None:
    script = """
import os, socket
server = socket.create_server(("127.0.0.1", 0))
near = socket.create_connection(server.getsockname())
if not (worker := os.fork()):
    print("ready", flush=True), input(), print(os.getpid(), flush=True), input(), near.send(b"one"), os._exit(0)
far = server.accept()[0]
first = far.recv(3)
os.wait(), near.send(b"two"), near.close()
print(first.decode(), far.makefile().read(), flush=True)
"""
    with start(home, PYTHON, "-c", script, user="om") as parent:
        worker = ask(parent, "")
        for node in "23":
            home.run(["migrate", worker, node])
        assert ask(parent, "") == "one two"


def test_unread_output_does_not_prevent_migrating_back(home: Node) -> None:
    lines = 1_000_000  # more than pipes and relays can hold, or the process could end before its last move
    script = f"print('ready', flush=True); [print('%07d' % number) for number in range({lines})]"
    with start(home, PYTHON, "-c", script, user="om") as process:
        may_pass_pipe_max = has_capability(CAP_SYS_RESOURCE)  # each return enlarges the pipe
        for node in (2, 3, "home", *(2, "home") * may_pass_pipe_max):
            migrate(home, process, node, "om")
        assert where(home, process.pid) == 0
        assert process.stdout is not None
        assert process.stdout.read().split() == [b"%07d" % number for number in range(lines)]
        assert process.wait() == 0


@pytest.mark.parametrize("to", ["home", "3"])
def test_an_end_away_with_unread_output_is_reported_by_migrate(home: Node, cluster: Cluster, to: str) -> None:
    script = "import sys; print('ready', flush=True); input(); print('x' * 200_000); sys.exit(7)"
    with start(home, PYTHON, "-c", script, user="om") as process:
        migrate(home, process, 2, "om")
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(b"go\n")
        home.wait_for(lambda: not guests(cluster.nodes[2]), "the end of the body")
        refused = home.run(["migrate", str(process.pid), to], user="om", check=False)
        assert refused.returncode == 255
        assert f"Process {process.pid} has ended on node 2" in refused.stderr
        assert process.stdout.read() == b"x" * 200_000 + b"\n"
        assert process.wait() == 7


@pytest.mark.slow
@pytest.mark.parametrize("starts_away", [False, True])
def test_xz_removes_its_input_although_it_has_moved(home: Node, starts_away: bool) -> None:
    name = f"/tmp/xz-{starts_away}"
    script = f"head -c 6M /dev/urandom >{name}; echo ready; read go; exec xz -T1 {name}"
    with start(home, "sh", "-c", script, user="om") as process:
        if starts_away:
            migrate(home, process, 2, "om")
        process.stdin.write(b"\n")
        home.wait_for(home.path_of(f"{name}.xz").exists, "its output")
        migrate(home, process, 3, "om")
        assert process.wait() == 0
    assert not home.path_of(name).exists()
