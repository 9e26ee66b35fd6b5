"""mostime, run by an ordinary user on nodes with the default settings."""

import json
import re
import signal
import sys

import pytest

from omlab.demo_build import job_count
from omlab.process import PIPE
from tests.support.clusters import ask, configure, own_cluster, wait_for_map

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.timeout(400)]
RUNS = 40
SCRIPT = "#!/bin/sh\ni=0; while [ $i -lt 40000 ]; do i=$((i + 1)); done\n"
AWAY_S = 0.5
WORKER = f"""
import mmap, os, sys, time
print(os.getpid(), flush=True)
input()
until = time.process_time() + {AWAY_S}
while time.process_time() < until:
    sum(range(100_000))
if sys.argv[1:]:
    with open(sys.argv[1], "r+b") as file:
        mmap.mmap(file.fileno(), 1)[0] = 1
"""
LOCKER = "import fcntl; fcntl.fcntl(open('rows.db', 'w'), fcntl.F_OFD_SETLK, bytes([fcntl.F_WRLCK]) + bytes(31))"
MAPPER = "import mmap; f = open('/tmp/table', 'w+b'); f.truncate(1); m = mmap.mmap(f.fileno(), 1); print(); input()"


@pytest.fixture(scope="module")
def home(run_label):
    with own_cluster(2, f"{run_label}-mostime") as cluster:
        wait_for_map(cluster)
        yield cluster.nodes[1]


def programs_in(report):
    return {one["program"]: one for one in json.loads(report)["data"]["programs"]}


@pytest.mark.slow
def test_two_commands_at_once_each_report_their_own_move_and_recall(home):
    pipes = {"user": "om", "directory": "/tmp", "stdin": PIPE, "stdout": PIPE, "stderr": PIPE}
    for name in "ends.py", "maps.py":
        home.path_of(f"/tmp/{name}").write_text(WORKER)
    with (
        home.popen([sys.executable, "-uc", MAPPER], **pipes) as mapper,
        home.popen(["mostime", "--json", "nomig", sys.executable, "ends.py"], **pipes) as ends,
        home.popen(["mostime", "nomig", sys.executable, "maps.py", "/tmp/table"], **pipes) as maps,
    ):
        mapper.stdout.readline()
        for job in ends, maps:
            home.run(["migrate", job.stdout.readline().decode().strip(), "2"], user="om")
        for job in ends, maps:
            job.stdin.write(b"\n")
            job.stdin.flush()
        ended, recalled = (job.stderr.read().decode() for job in (ends, maps))
        assert (ends.wait(), maps.wait()) == (0, 0)
    (away,) = (one for one in programs_in(ended).values() if one["runs_away"])
    assert (away["program"].split()[1], away["runs"], away["causes"]) == ("ends.py", 1, [])
    assert away["cpu_s"]["2"] > 0.8 * AWAY_S
    assert "maps.py" not in ended
    assert "ends.py" not in recalled
    assert " maps.py: 1 run, 1 away; " in recalled
    assert float(re.findall(r"([\d.]+) s on node 2", recalled)[0]) >= 0.8 * AWAY_S, recalled
    cause = "it was about to map /tmp/table, which another process uses."
    assert f"1 came home: {cause}\n" in recalled, recalled
    assert recalled.splitlines()[-1].startswith("  Advice: "), recalled
    assert recalled.endswith(f"{cause} Give each run its own copy of that file.\n"), recalled


def test_every_placed_run_of_a_script_is_counted(home):
    home.path_of("/tmp/job.sh").write_text(SCRIPT)
    home.path_of("/tmp/job.sh").chmod(0o755)
    command = ["sh", "-c", f"seq {RUNS} | mostime --json xargs -P 8 -n 1 ./job.sh"]

    def batch():
        before = ask(home, "balancing.decisions")["placed"]
        report = home.run(command, user="om", directory="/tmp", timeout_s=200).stderr
        placed = ask(home, "balancing.decisions")["placed"] - before
        return placed and (placed, report)

    placed, report = home.wait_for(batch, "a batch with placed runs", timeout_s=300)
    job = programs_in(report)["job.sh"]
    assert placed <= job["runs_away"] <= RUNS
    assert job["cpu_s"]["2"] > 0
    assert sum(cause["runs"] for cause in job["causes"] if cause["what"] == "stayed") <= RUNS - job["runs_away"]


@pytest.mark.slow
def test_an_orphan_is_followed_and_its_recall_for_a_lock_names_the_file(home):
    home.path_of("/tmp/locks.py").write_text(WORKER.partition("if sys.argv")[0] + LOCKER)
    command = ["mostime", "--json", "nomig", "sh", "-c", 'exec 3<&0; ("$0" locks.py <&3 &) | cat', sys.executable]
    with home.popen(command, user="om", directory="/tmp", stdin=PIPE, stdout=PIPE, stderr=PIPE) as job:
        home.run(["migrate", job.stdout.readline().decode().strip(), "2"], user="om")
        job.stdin.write(b"\n")
        job.stdin.flush()
        (orphan,) = (one for one in programs_in(job.stderr.read()).values() if one["runs_away"])
    assert orphan["cpu_s"]["2"] > 0.8 * AWAY_S
    (cause,) = orphan["causes"]
    assert cause["why"] == "it was about to use an OFD lock (/tmp/rows.db)"
    assert cause["advice"].startswith("Let each run write a file of its own")


def test_the_demo_builds_with_the_processors_of_all_nodes(home):
    assert job_count(home, 2) == 4 * int(home.run(["nproc"]).stdout)


@pytest.mark.slow
def test_nproc_counts_no_host_for_jobs_that_would_stay(home):
    def nproc(*command):
        return int(home.run([*command, "mosctl", "nproc"], user="om").stdout)

    own = int(home.run(["nproc"]).stdout)
    assert nproc() == int(home.run(["mosrun", "--wide", "nproc"], user="om").stdout) == 4 * own
    assert nproc("nomig") == nproc("iojob") == nproc("unshare", "-Urm") == own
    try:
        for setting in "automatic = false", 'exclude_users = ["om"]', 'policy = "none"':
            restart(home, f"[balancing]\n{setting}\n")
            wide = home.run(["mosrun", "--wide", "nproc"], user="om")
            assert (int(wide.stdout), setting.split()[0] in wide.stderr) == (own, True), wide.stderr
    finally:
        restart(home, "")
        home.wait_for(lambda: nproc() > own, "a host")


def restart(node, settings):
    node.kill_daemon(signal.SIGTERM)
    configure(node, settings)
    node.start_daemon()
