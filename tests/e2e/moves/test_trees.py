"""A process tree moves as a unit, and each of its processes keeps a deputy at home."""

import contextlib
import json
import os
import re
import signal
import time
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.fault_lab import BAR_RESTORE_IN_PLACE, barring, held

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


class Tree:
    """A parent, its child and its grandchild, which all answer each word."""

    def __init__(self, home: Node, name: str) -> None:
        self.home = home
        self.log = home.path_of(f"/tmp/tree-{name}")
        self.process: NodeProcess = start(home, PYTHON, "/tmp/process_tree.py", f"/tmp/tree-{name}", user="om")
        self.said = 0
        self.ids = self.ask()
        self.pids = [int(word.split("<")[0]) for word in self.ids.split()]

    def ask(self) -> str:
        """The answers of the three processes, with the counters checked and removed."""
        self.said += 1
        answer = ask(self.process, "?")
        assert re.findall(r":(\d+)", answer) == [f"{self.said}{self.said}"] * answer.count("<"), answer
        return re.sub(r":\d+", "", answer)

    def state(self, pid: int) -> str:
        """The state letter of the process at home, "" if it is gone."""
        try:
            return self.home.path_of(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
        except OSError:
            return ""


@pytest.fixture
def tree(home: Node, request: pytest.FixtureRequest) -> Iterator[Tree]:
    made = Tree(home, request.node.name)
    yield made
    made.process.kill()
    made.process.close()


def test_a_tree_moves_as_a_unit_and_each_process_has_a_deputy(tree: Tree, home: Node) -> None:
    for turn, to in enumerate((2, 3, "home")):
        migrate(home, tree.process, to, "om")
        assert tree.ask() == tree.ids
        for pid in tree.pids:
            home.run(["kill", "-USR1", str(pid)])
        caught = [f"{depth} caught" for depth in (0, 1, 2)] * (turn + 1)
        home.wait_for(lambda caught=caught: sorted(tree.log.read_text().splitlines()) == sorted(caught), "signals")
    assert tree.process.stdin is not None
    tree.process.stdin.close()
    assert tree.process.wait() == 5
    assert tree.log.read_text().splitlines()[-2:] == ["1 waited 11", "2 waited 12"]
    assert [tree.state(pid) for pid in tree.pids] == ["", "", ""]


def test_a_tree_is_restored_in_place(tree: Tree, home: Node) -> None:
    for to in (2, 3):
        migrate(home, tree.process, to, "om")
        assert tree.ask() == tree.ids
        done = home.run(["migrate", str(tree.pids[1]), "home", "--json"], user="om")
        assert json.loads(done.stdout)["data"]["in_place"], done.stdout
        assert tree.ask() == tree.ids
    home.wait_for(lambda: not home.path_of(f"/run/openmosix/away/{tree.process.pid}").exists(), "the end of the shim")
    assert tree.process.stdin is not None
    tree.process.stdin.close()
    assert tree.process.wait() == 5
    assert tree.log.read_text() == "1 waited 11\n2 waited 12\n"


def test_a_child_that_is_away_by_itself_joins_the_move(home: Node, cluster: Cluster) -> None:
    with start(home, "/bin/sh", "-c", "echo ready; cat; echo over", user="om") as shell:
        children = home.path_of(f"/proc/{shell.pid}/task/{shell.pid}/children")
        home.wait_for(lambda: children.read_text(), "its child")
        home.run(["migrate", children.read_text().strip(), "3"], user="om")
        assert ask(shell, "one") == "one"
        migrate(home, shell, 2, "om")
        guests = cluster.nodes[3].path_of("/run/openmosix/guests")
        home.wait_for(lambda: not list(guests.glob("*/")), "the end of the guest on node 3")
        assert ask(shell, "two") == "two"
        assert shell.stdin is not None
        shell.stdin.close()
        assert shell.wait() == 0


@contextlib.contextmanager
def _child_with_children_away(home: Node, then: str) -> Iterator[NodeProcess]:
    """A shell whose child, on node 3, has started `sleep 777` and run `then`.  It exits with 7 on a line of input."""
    script = (
        f"(echo ready; read go; sleep 777 & first=$!; {then}; echo born; read go; kill -9 $first $!; exit 7); exit $?"
    )
    with start(home, "/bin/sh", "-c", script, user="om") as shell:
        home.run(["migrate", home.run(["pgrep", "-P", str(shell.pid)]).stdout.strip(), "3"], user="om")
        assert ask(shell, "go") == "born"
        yield shell


@pytest.mark.slow
def test_nothing_is_left_of_children_forked_away_that_cannot_come_home(home: Node) -> None:
    child = f"({BAR_RESTORE_IN_PLACE}; exec sleep 778)"
    then = f"{child} & until grep -q sleep /proc/$!/comm; do sleep 0.02; done"
    with barring(home.path_of("/tmp")), _child_with_children_away(home, then) as shell:
        refused = home.run(["migrate", str(shell.pid), "2"], user="om", check=False)
        assert re.search(
            r"unmovable: a child of it is away.*may no longer enter its working directory", refused.stderr
        ), refused.stderr
        assert home.run(["pgrep", "-c", "-s", str(shell.pid), "-x", "sh"]).stdout.strip() == "2"
        assert shell.stdin is not None
        shell.stdin.close()
        assert shell.wait() == 7


def test_deputies_of_children_forked_away_end_with_a_killed_shim(home: Node) -> None:
    with _child_with_children_away(home, "true") as shell:
        look = ["pgrep", "-c", "-s", str(shell.pid)]
        with held(home, "home-captured") as reached:
            with home.popen(["migrate", str(shell.pid), "2"], user="om") as mover:
                home.run(["kill", "-KILL", str(reached())])
                mover.wait()
        assert shell.wait() == 128 + signal.SIGKILL
        home.wait_for(lambda: home.run(look, check=False).stdout.strip() == "0", "the end of all")


def test_migrating_the_proxy_child_moves_its_tree(home: Node) -> None:
    with start(home, "/bin/sh", "-c", "echo ready; read go; echo born; cat; true", user="om") as shell:
        migrate(home, shell, 2, "om")
        assert ask(shell, "go") == "born"
        look = ["pgrep", "-P", str(shell.pid), "om-children"]
        home.wait_for(lambda: home.run(look, check=False).stdout, "the stand-in")
        done = home.run(["migrate", home.run(look).stdout.strip(), "3", "--json"], user="om")
        assert json.loads(done.stdout)["data"]["pid"] == shell.pid
        assert ask(shell, "two") == "two"
        assert shell.stdin is not None
        shell.stdin.close()
        assert shell.wait() == 0


def test_a_descendant_killed_at_home_is_dead_for_its_parent_away(tree: Tree, home: Node, cluster: Cluster) -> None:
    host = cluster.nodes[2]
    migrate(home, tree.process, 2, "om")
    assert _bodies(host) == 3
    home.run(["kill", "-KILL", str(tree.pids[2])])
    host.wait_for(lambda: _bodies(host) == 2, "the end of one body")
    assert tree.process.stdin is not None
    tree.process.stdin.close()
    assert tree.process.wait() == 5
    assert tree.log.read_text() == f"1 waited {-signal.SIGKILL}\n2 waited 12\n"


def test_a_shim_that_serves_only_orphans_is_idle(home: Node) -> None:
    with start(home, "/bin/sh", "-c", "sleep 1000 & echo ready; wait", user="om") as shell:
        migrate(home, shell, 2, "om")
        home.run(["kill", "-KILL", str(shell.pid)])
        shell.wait()
        directory = home.path_of(f"/run/openmosix/away/{shell.pid}")
        assert directory.exists(), "nobody looks after the child"
        before = _ticks_of_shims(home)
        time.sleep(1)
        assert _ticks_of_shims(home) - before < os.sysconf("SC_CLK_TCK") // 2
        home.run(["pkill", "-KILL", "-f", "sleep 1000"])


def test_a_job_that_has_changed_its_program_comes_home_with_an_orphan(home: Node) -> None:
    answers = 'echo ready; while read -r line; do eval "$line"; done'
    with start(home, "sh", "-c", answers, user="om") as shell:
        migrate(home, shell, 2, "om")
        assert ask(shell, f"exec bash -c '{answers}'") == "ready"
        orphan = ask(shell, "echo $(sleep 999 >/dev/null & echo $!)")
        migrate(home, shell, "home", "om")
        assert ask(shell, f"grep -c 'Seccomp:.0' /proc/{orphan}/status; kill {orphan}") == "1"


def _ticks_of_shims(node: Node) -> int:
    """CPU time that the shims of processes away have used."""
    ticks = 0
    for pid in node.processes():
        with contextlib.suppress(OSError):
            name, _, rest = node.path_of(f"/proc/{pid}/stat").read_text().rpartition(")")
            ticks += sum(map(int, rest.split()[11:13])) if name.endswith("(om-home") else 0
    return ticks


def _bodies(host: Node) -> int:
    """How many processes of the tree run there."""
    commands = [host.path_of(f"/proc/{pid}/cmdline") for pid in host.processes()]
    return sum(b"process_tree.py" in command.read_bytes() for command in commands if command.exists())


def test_a_parent_leaves_a_child_frozen_that_is_on_its_way(home: Node) -> None:
    """The child would otherwise run on between its dump and the copy of its memory."""
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as parent, contextlib.ExitStack() as stack:
        with held(home, "home-offered") as reached:
            parents_move = stack.enter_context(home.popen(["migrate", str(parent.pid), "3"]))
            home.run(["kill", "-STOP", shim := str(reached())])
            stack.callback(home.run, ["kill", "-CONT", shim], check=False)
        child = ask(parent, "__import__('subprocess').Popen(['sha256sum', '/dev/zero'], stdin=-3, stdout=-3).pid")
        stack.callback(home.run, ["kill", "-KILL", child])
        time_run = home.path_of(f"/proc/{child}/schedstat")
        with held(home, "home-dumped") as reached:
            childs_move = stack.enter_context(home.popen(["migrate", child, "2"]))
            reached()
            status = home.path_of(f"/proc/{child}/status")
            home.wait_for(lambda: "State:\tR" not in status.read_text(), "its sleep after CRIU's detach")
            before = time_run.read_text()
            home.run(["kill", "-CONT", shim])
            assert parents_move.wait() == 255
            assert time_run.read_text() == before
        assert childs_move.wait() == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    ["chmod 111 sh", "mv sh old; cp old sh", f"for n in $(seq 21); do mkdir {'d' * 200}; cd -P d*; done"],
    ids=["unreadable", "renamed", "long"],
)
def test_a_tree_that_criu_cannot_dump_is_restored_in_place_with_its_children(home: Node, change: str) -> None:
    """The change is made away by the tree itself, or for its program by root at home."""
    answers = 'echo ready; while read -r line; do eval "$line"; done'
    path = home.run(["sh", "-ec", "cd $(mktemp -d); cp /bin/sh .; chmod 777 .; pwd"]).stdout.strip()
    with start(home, "sh", "-c", answers, user="om") as shell:
        migrate(home, shell, 2, "om")
        assert ask(shell, f"cd {path}; exec ./sh -c '{answers}'") == "ready"
        if "mkdir" in change:
            assert ask(shell, f"{change}; exec 3< .; echo $?") == "0"
        else:
            home.run(["sh", "-ec", change], directory=path)
        assert ask(shell, "sleep 999 & echo started") == "started"
        migrate(home, shell, "home", "om")
        assert ask(shell, "grep -c 'Seccomp:.0' /proc/$!/status; kill $!") == "1"
