"""After SIGKILL of a job that is away, its locks, ports and files are free when wait(2) returns."""

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, start
from tests.support.placed_lab import processes_named

HOLDS = (
    "fcntl.flock(lock := open('flocked', 'w'), fcntl.LOCK_EX); program = open('program', 'a'); "
    "(server := socket.socket()).bind(('127.0.0.1', 0)); server.listen(); answer = server.getsockname()[1]"
)


def job_does(parent: NodeProcess, code: str) -> str:
    return ask(parent, f"job_does({code!r})")


@pytest.mark.parametrize("before", ["pass", "subprocess.call('true')", "child = subprocess.Popen('cat', stdin=-1)"])
def test_its_parent_can_take_what_the_job_has_held(home: Node, before: str) -> None:
    with start(home, PYTHON, "/tmp/killer.py") as parent:
        pid = ask(parent, "job.pid")
        home.run(["migrate", pid, "2"])
        job_does(parent, before)
        port = job_does(parent, HOLDS)
        (shim,) = processes_named(home, "om-home")
        assert ask(parent, f"kill({pid}, {shim}), job.wait(), take_all({port})") == "(None, -9, 0)"


def test_a_killed_child_keeps_its_pid_for_as_long_as_its_lock(home: Node) -> None:
    with start(home, PYTHON, "/tmp/killer.py") as parent:
        home.run(["migrate", ask(parent, "job.pid"), "2"])
        locks = "(child := subprocess.Popen(['flock', '-F', 'flocked', 'cat'], stdin=-1, stdout=-1, bufsize=0))"
        child = job_does(parent, f"answer = {locks}.pid; child.stdin.write(b'x'); child.stdout.read(1)")
        job_does(parent, "__import__('threading').Thread(target=child.wait).start()")
        home.wait_for(lambda: len(list(home.path_of(f"/proc/{child}/task").iterdir())) > 1, "the next poll")
        (shim,) = processes_named(home, "om-home")
        is_gone = f"any(iter(lambda: os.path.exists('/proc/{child}') and None, False))"
        takes = "fcntl.flock(open('flocked'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
        assert ask(parent, f"kill({child}, {shim}), {is_gone}, {takes}") == "(None, False, None)"
        assert ask(parent, "job.kill(), job.wait()") == "(None, -9)"
