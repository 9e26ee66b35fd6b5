"""A child that is forked on a host has its PID at home from the start."""

import signal

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.clusters import ask as request

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

EVALUATES = """
import os, subprocess, sys, threading
def helper(script, **options):
    child = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options)
    return child, child.stdout.readline().decode().strip()
print("ready", flush=True)
for line in sys.stdin:
    print(eval(line), flush=True)
"""


def _start_away(home: Node) -> NodeProcess:
    process = start(home, PYTHON, "-c", EVALUATES, user="om")
    migrate(home, process, 2)
    return process


def _is_away(home: Node, pid: int) -> bool:
    return bool(request(home, "where", pid=pid)["node"] not in (0, 1))


def _stat(home: Node, pid: str) -> list[str]:
    """The fields after the name; none if it is gone."""
    path = home.path_of(f"/proc/{pid}/stat")
    return path.read_text().rsplit(")", 1)[1].split() if path.exists() else []


def test_a_child_is_found_and_signalled_at_home(home: Node) -> None:
    with _start_away(home) as job:
        child = ask(job, "(one := helper('echo $$; read line'))[1]")
        assert home.run(["pgrep", "-P", str(job.pid), "-f", "^sh -c echo"], user="om").stdout.split() == [child]
        assert _is_away(home, int(child))
        home.run(["kill", child], user="om")
        assert ask(job, "one[0].wait()") == str(-signal.SIGTERM)
        assert not _stat(home, child)
        assert _is_away(home, job.pid)


def test_a_group_that_is_made_away_is_signalled_at_home(home: Node) -> None:
    with _start_away(home) as job:
        for option in ("process_group=0", "start_new_session=True") * 3:  # the shell must not see its child end
            grandchild = ask(job, f"(one := helper('sleep 60 & echo $!; wait', {option}))[1]")
            home.run(["kill", "-TERM", "--", "-" + ask(job, "one[0].pid")], user="om")
            assert ask(job, "one[0].wait(), one[0].stdout.read()") == f"({-signal.SIGTERM}, b'')"
            home.wait_for(lambda pid=grandchild: _stat(home, pid)[:1] in ([], ["Z"]), "the end of its deputy")
        assert _is_away(home, job.pid)


def test_a_child_is_the_same_process_at_home_through_every_move(home: Node) -> None:
    with _start_away(home) as job:
        script = "read stat < /proc/self/stat; set -- $stat; echo $$ ${22}; read line; exit 7"
        child, started = ask(job, f"(one := helper('{script}'))[1]").split()
        for to in (3, "home"):
            assert _stat(home, child)[19] == started
            migrate(home, job, to)
        assert _stat(home, child)[19] == started
        assert ask(job, "one[0].stdin.close() or one[0].wait()") == "7"


def test_threads_that_fork_and_start_threads_at_once_stay_away(home: Node) -> None:
    with _start_away(home) as job:
        work = "lambda: [(subprocess.run('true'), threading.Thread().start()) for _ in range(5)]"
        ask(job, f"(made := [threading.Thread(target={work}) for _ in range(3)]) and [one.start() for one in made]")
        assert ask(job, "any(one.join() for one in made)") == "False"
        assert home.run(["pgrep", "-P", str(job.pid), "-l"]).stdout.split()[1:] == ["om-children"]
        assert _is_away(home, job.pid)


def test_a_child_that_becomes_another_user_can_be_signalled_by_that_user(home: Node) -> None:
    with start(home, PYTHON, "-c", EVALUATES, user="root") as job:
        migrate(home, job, 2)
        home.run(["kill", ask(job, "(one := helper('echo $$; read line', user='om'))[1]")], user="om")
        assert ask(job, "one[0].wait()") == str(-signal.SIGTERM)


def test_a_title_that_is_written_over_the_arguments_shows_at_home(home: Node) -> None:
    program = '$| = 1; print "ready\\n"; <STDIN>; $0 = "a title"; print "set\\n"; <STDIN>'
    with start(home, "perl", "-e", program, user="om") as job:
        migrate(home, job, 2)
        assert ask(job, "go") == "set"
        home.wait_for(lambda: home.run(["pgrep", "-f", "^a title"], check=False).stdout, "the title")
