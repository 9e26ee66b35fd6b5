"""What a user at home sees of a job that is away."""

import shutil

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, start
from tests.e2e.conftest import ask as say
from tests.support.clusters import ask, wait_for_map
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
STORED = "/var/lib/openmosix/cpu_times.json"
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


@pytest.mark.slow
def test_its_cpu_time_outlasts_the_daemon_and_shows_in_any_format(home: Node, cluster: Cluster) -> None:
    with start(home, PYTHON, "-c", WORKER, user="om") as job:
        ask(home, "migrate", pid=job.pid, to=2)
        while (used_s := float(say(job, "work"))) < 1.5:
            pass
        ask(home, "migrate", pid=job.pid, to=3)
        home.wait_for(lambda: f'"{job.pid}"' in home.path_of(STORED).read_text(), "the stored time")
        home.kill_daemon()
        home.start_daemon()
        wait_for_map(cluster)
        assert listed_s(home, job.pid) == pytest.approx(used_s, abs=0.3)
        for options, expected in (
            ("-o time=", "00:00:01\n"),
            ("-o time --no-headers", "00:00:01\n"),
            ("-o comm=,time", " " * 20 + "TIME\npython3         00:00:01\n"),
            ("-o pid=,time=", f"{job.pid} 00:00:01\n"),
        ):
            assert home.run(["mps", *options.split(), "-p", str(job.pid)]).stdout.lstrip() == expected.lstrip()


def test_a_host_lists_it_under_the_name_of_its_user_at_home(home: Node, cluster: Cluster) -> None:
    with start(home, PYTHON, "-c", WORKER, user="om") as job:
        ask(home, "migrate", pid=job.pid, to=2)
        rows = ask(cluster.nodes[2], "process.table", guests="only")["rows"]
        assert [row["user"] for row in rows if row["home_pid"] == job.pid] == ["om"]


@pytest.mark.slow
@pytest.mark.needs("gdb")
def test_a_debugger_that_is_gone_at_once_is_told_too(home: Node, screen: Screen) -> None:
    """gdb opens the `maps` of the main thread.  It may detach before the next search for tracers."""
    with start(home, PYTHON, "-c", WORKER, user="om") as job:
        ask(home, "migrate", pid=job.pid, to=2)
        screen.type(f"sleep 2; gdb -q -batch -ex bt -p {job.pid}\n")
        screen.expect(AWAY.format(job.pid))
        home.wait_for(lambda: ask(home, "where", pid=job.pid)["node"] == 0, "its return")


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


@pytest.mark.slow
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
