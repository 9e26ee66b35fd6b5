"""A node learns a program, places it by the balancer's rules, and tells of that.  Only a private copy is marked."""

import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from migrated.catch.messages import STARVED_NS
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE
from tests.support.clusters import ask, configure, own_cluster, start_daemons, wait_for_map
from tests.support.fault_lab import held
from tests.support.placed_lab import PATIENT, is_placed, send_signal, wait_until_placing

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(300)]
PROGRAMS = "/var/lib/openmosix/programs.json"
JOBS = 6
BATCH = f"seq {JOBS} | xargs -P4 -n1 /tmp/awk 'BEGIN {{ for (; i < 2e6; i++); print ARGV[1] }}' | sort -n"
OUTPUT = "".join(f"{number + 1}\n" for number in range(JOBS))
SCRIPTS = {
    "bash": """n=$(basename "$1")
for ((i = 0; i < 60000; i++)); do :; done
echo $n
""",
    "python3": """import subprocess, sys
name = subprocess.check_output(["basename", sys.argv[1]], text=True).strip()
sum(i * i for i in range(3_000_000))
print(name)
""",
}


@pytest.fixture(scope="module")
def pair(run_label: str) -> Iterator[Cluster]:
    cores = [str(min(os.sched_getaffinity(0))), str(max(os.sched_getaffinity(0)))]
    with own_cluster(2, f"{run_label}-policy", start_daemon=False, cores=cores, real_time=True) as cluster:
        node = cluster.nodes[1]
        configure(node, f'{PATIENT}[balancing]\nexclude_programs = ["excluded"]\n')
        node.path_of(PROGRAMS).parent.mkdir(parents=True, exist_ok=True)
        node.path_of(PROGRAMS).write_text('{"version": 1, "programs": []}')
        node.run(["cp", "/usr/bin/awk", "/tmp/awk"])
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        yield cluster


@pytest.fixture
def home(pair: Cluster) -> Node:
    return pair.nodes[1]


def stored_programs(home: Node) -> list[str]:
    return [path for path, *_ in json.loads(home.path_of(PROGRAMS).read_text())["programs"]]


def placed_by(home: Node, *wrapper: str, user: str | None = "om") -> int:
    """Run the batch, and count the programs that were placed."""
    before = ask(home, "balancing.decisions")["placed"]
    done = home.run([*wrapper, "sh", "-c", f"{BATCH}; sleep 0.3"], user=user)  # the catcher reports in batches
    assert done.stdout == OUTPUT
    return int(ask(home, "balancing.decisions")["placed"] - before)


def test_a_program_is_learned_placed_by_the_rules_and_remembered(home: Node) -> None:
    home.wait_for(lambda: placed_by(home), "a placed program", timeout_s=120)
    assert "(/tmp/awk) started on 2: home had no free processor" in home.run(["mosctl", "decisions"]).stdout
    assert home.wait_for(lambda: stored_programs(home), "the stored programs") == ["/tmp/awk"]
    assert placed_by(home, "nomig") == 0
    home.run(["mosctl", "lstay"])
    assert placed_by(home) == 0
    home.run(["mosctl", "nolstay"])

    daemon = home.daemon
    assert daemon is not None
    daemon.send_signal(signal.SIGSTOP)
    try:
        assert home.run(["sh", "-c", BATCH], user="om").stdout == OUTPUT
    finally:
        daemon.send_signal(signal.SIGKILL)
    daemon.wait()
    home.start_daemon()
    home.wait_for(lambda: placed_by(home), "a placed program after the restart", timeout_s=120)
    assert home.log().count("placement.learned") == 1


@pytest.fixture
def service(home: Node) -> list[str]:
    """The command prefix that runs a user's command in the cgroup of a system service."""
    top = next(top for top in ("/sys/fs/cgroup/systemd", "/sys/fs/cgroup") if home.path_of(top).exists())
    home.path_of(group := f"{top}/system.slice/runner.service").mkdir(parents=True, exist_ok=True)
    return ["sh", "-c", f'echo $$ >{group}/cgroup.procs; exec setpriv --reuid om --regid om --init-groups "$@"', "sh"]


def test_programs_of_a_service_are_placed_only_below_mosrun(home: Node, service: list[str]) -> None:
    home.wait_for(lambda: placed_by(home, *service, "mosrun", "-l", "env", "-i", user=None), "a placed program", 120)
    assert placed_by(home, *service, user=None) == 0
    wide = home.run([*service, "mosrun", "--wide", "mosctl", "--json", "nproc"])
    assert (json.loads(wide.stdout)["data"]["hosts"], wide.stderr) == ([2], "")


@pytest.mark.parametrize(
    ("option", "name", "why"),
    [("-l", "job", ""), ("-c", "job", "a system service"), ("-l", "excluded", "exclude_programs")],
)
def test_the_balancer_takes_only_unlocking_as_consent(
    home: Node, service: list[str], option: str, name: str, why: str
) -> None:
    child = f"printf {name} >/proc/self/comm; echo $$; read line"
    with home.popen(
        [*service, "mosrun", option, "sh", "-c", 'sh -c "$0"; true', child], stdin=PIPE, stdout=PIPE
    ) as job:
        pid = int(job.stdout.readline())
        ask(home, "process.set", pid=pid, set={"lock": 0})  # by another process, which is no consent
        text = " ".join(ask(home, "explain", pid=pid)["text"])
    assert why in text
    assert ("leaves it alone" in text) == bool(why)


def test_mosrun_places_an_unknown_program_and_moves_it_when_it_forks(home: Node) -> None:
    script = "read line; sleep 0; echo forked; read line"
    wait_until_placing(home)
    with home.popen(["mosrun", "-2", "sh", "-c", script], user="om", stdin=PIPE, stdout=PIPE) as job:

        def explained() -> str:
            return " ".join(ask(home, "explain", pid=job.pid)["text"])

        try:
            home.wait_for(lambda: "Its program was started on node 2" in explained(), "its start on node 2")
            job.stdin.write(b"\n")
            assert job.stdout.readline() == b"forked\n"
            home.wait_for(lambda: ask(home, "where", pid=job.pid)["node"] == 2, "the job on node 2 again")
            assert f"process.recalled pid={job.pid} " in home.log()
        finally:
            job.kill()


@pytest.mark.slow
def test_mosrun_moves_the_job_if_its_placer_wakes_too_late(home: Node) -> None:
    """That placer lists the job until it finds that the catcher has released it, so the job seems to be on its node."""
    wait_until_placing(home)
    command = ["mosrun", "-2", "sh", "-c", "echo started; read line"]
    with ExitStack() as stack:
        with held(home, "placer-ready") as reached:
            job = stack.enter_context(home.popen(command, user="om", stdin=PIPE, stdout=PIPE))
            placer, daemon = reached(), home.daemon.pid
            for pid in (placer, daemon):
                stack.callback(send_signal, home, pid, signal.SIGCONT)
                send_signal(home, pid, signal.SIGSTOP)
            assert job.stdout.readline() == b"started\n"
        given_up_at = time.monotonic() + STARVED_NS / 1e9
        send_signal(home, placer, signal.SIGCONT)
        home.wait_for(lambda: is_placed(home, job.pid) or time.monotonic() > given_up_at, "the placer")
        send_signal(home, daemon, signal.SIGCONT)
        assert ask(home, "process.placed", pid=job.pid)["why_not"] == ""
        assert not is_placed(home, job.pid)
        assert ask(home, "where", pid=job.pid)["node"] == 2


@pytest.mark.slow
@pytest.mark.parametrize("interpreter", ["bash", "python3"])
def test_a_script_with_a_child_is_learned_and_stays_away(home: Node, interpreter: str) -> None:
    script = f"/tmp/{interpreter}-job"
    home.run(["cp", f"/usr/bin/{interpreter}", "/tmp"])
    home.path_of(script).write_text(f"#!/tmp/{interpreter}\n{SCRIPTS[interpreter]}")
    home.path_of(script).chmod(0o755)

    def one_was_placed() -> bool:
        outputs.add(home.run(["sh", "-c", f"seq 4 | xargs -P4 -n1 {script} | sort"], user="om").stdout)
        return f"(/tmp/{interpreter}) started on 2" in home.run(["mosctl", "decisions"]).stdout

    outputs = set()
    logged = len(home.log())
    home.wait_for(one_was_placed, "a script on node 2", timeout_s=120)
    assert outputs == {"1\n2\n3\n4\n"}
    assert "process.recalled" not in home.log()[logged:]


@pytest.mark.slow
def test_a_program_that_is_learned_when_the_first_host_appears_is_stored(pair: Cluster) -> None:
    home, host = pair.nodes.values()
    host.run(["mosctl", "block"])
    home.kill_daemon()
    home.start_daemon()
    home.run(["cp", "/usr/bin/awk", "/tmp/early"])
    with ExitStack() as stack:
        for _ in range(3):
            job = stack.enter_context(home.popen(["/tmp/early", "BEGIN { for (;;); }"], user="om"))
            stack.callback(job.kill)
        home.wait_for(lambda: int(home.path_of("/run/openmosix/hpc/nodes/1/load").read_text()) > 0, "a load")
        host.run(["mosctl", "noblock"])
        home.wait_for(lambda: "/tmp/early" in stored_programs(home), "the stored program")
