"""FIFOs, and pipes that others read, are used only at home."""

import os

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def where(home: Node, pid: int | str) -> int:
    return int(home.path_of(f"/run/openmosix/hpc/pid/{pid}/where").read_text())


@pytest.mark.parametrize("flags", ["os.O_RDWR", slow("os.O_WRONLY | os.O_NONBLOCK | os.O_CREAT")])
def test_a_job_comes_home_to_open_a_fifo_but_not_to_look_at_it(home: Node, flags: str) -> None:
    path = home.run(["sh", "-c", "cd $(mktemp -d); mkfifo reports; echo $PWD/reports"], user="om").stdout.strip()
    reports = os.open(home.path_of(path), os.O_RDWR | os.O_NONBLOCK)
    with open(reports, "rb", buffering=0) as fifo, start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        assert ask(job, f"os.listdir(os.path.dirname({path!r})), os.stat({path!r}).st_size") == "(['reports'], 0)"
        assert where(home, job.pid) == 2
        assert ask(job, f"os.write(os.open({path!r}, {flags}), b'done')") == "4"
        assert fifo.read(9) == b"done"
        assert f"has the FIFO {path} open" in home.run(["migrate", str(job.pid), "2"], check=False).stderr


def test_a_script_that_was_moved_talks_through_its_new_fifo(home: Node) -> None:
    script = "cd $(mktemp -d); echo ready; read go; mkfifo between; seq 300 > between & wc -l < between"
    with start(home, "sh", "-c", script, user="om") as shell:
        migrate(home, shell, 2)
        assert ask(shell, "go") == "300"


def test_a_worker_that_polls_a_common_pipe_takes_only_what_it_reads(home: Node) -> None:
    works = "select.select([reader], [], []), os.write(tell, os.read(reader, 3)), time.sleep(60)"
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as parent:
        ask(parent, "import select, time; reader, writer = os.pipe(); told, tell = os.pipe(); 0")
        home.run(["migrate", worker := ask(parent, f"os.fork() or ({works})"), "2"])
        assert ask(parent, "os.write(writer, b'onetwo'), os.read(told, 3)") == "(6, b'one')"
        assert ask(parent, "os.set_blocking(reader, False), os.read(reader, 3)") == "(None, b'two')"
        home.run(["kill", worker])
