"""What a user at home sees of a job that is away."""

import shutil

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, start
from tests.e2e.conftest import ask as say
from tests.support.clusters import ask
from tests.support.shell_screen import PROMPT, Screen

WORKER = """
import sys, time
print("ready", flush=True)
for _ in sys.stdin:
    end = time.process_time() + 0.4
    while time.process_time() < end:
        pass
    print(time.process_time(), flush=True)
"""
AWAY = "openMosix: process {} runs on node 2, where a debugger cannot see it."


def listed_s(home: Node, pid: int) -> float:
    return next(row["time_s"] for row in ask(home, "process.table")["rows"] if row["pid"] == pid)


def test_its_cpu_time_is_the_total_over_all_nodes(home: Node) -> None:
    with start(home, PYTHON, "-c", WORKER, user="om") as job:
        for node in (2, 3, "home", 2, "home"):
            used_s = float(say(job, "work"))
            ask(home, "migrate", pid=job.pid, to=node)
            assert listed_s(home, job.pid) == pytest.approx(used_s, abs=0.3)
        shown = home.run(["mps", "-p", str(job.pid)]).stdout
        assert f"00:00:{int(listed_s(home, job.pid)):02}" in shown


@pytest.mark.needs("strace")
def test_a_tracer_is_told_and_sees_it_at_the_second_attempt(home: Node, screen: Screen) -> None:
    with start(home, PYTHON, "-c", WORKER, user="om") as job:
        ask(home, "migrate", pid=job.pid, to=2)
        screen.type(f"strace -p {job.pid}\n")
        screen.expect(AWAY.format(job.pid))
        screen.type("\x03")
        screen.expect(PROMPT)
        home.wait_for(lambda: ask(home, "where", pid=job.pid)["node"] == 0, "its return")
        screen.type(f"strace -p {job.pid}\n")
        screen.expect("read(0, ")
        screen.type("\x03")
        screen.expect(PROMPT)
        assert float(say(job, "work"))


def test_a_profiler_that_only_reads_is_told_and_other_readers_are_not(home: Node, screen: Screen) -> None:
    """`tail` stands for py-spy, which begins by opening the same file."""
    shutil.copy("/usr/bin/tail", home.path_of("/tmp/py-spy"))
    with start(home, PYTHON, "-c", WORKER, user="om") as job:
        ask(home, "migrate", pid=job.pid, to=2)
        reading = f"-n0 -f /proc/{job.pid}/maps; done; echo; echo done$?\n"
        screen.type(f"for i in $(seq 10); do timeout --foreground .3 tail {reading}")
        assert "openMosix" not in screen.expect("done0")
        screen.type(f"for i in 1; do timeout --foreground 2 ./py-spy {reading}")
        screen.expect(AWAY.format(job.pid))
        home.wait_for(lambda: ask(home, "where", pid=job.pid)["node"] == 0, "its return")
