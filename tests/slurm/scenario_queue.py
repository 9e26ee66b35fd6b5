"""Slurm runs as many jobs as the cluster has room for, and controls those that are away."""

import json
import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess
from omprotocol.processor_count import EMULATED_VARIABLE
from tests.slurm.queue import Queue, slurm_on
from tests.support.clusters import ask, configure, own_cluster, wait_for_map

CPUS = {1: 1, 2: 1, 3: 2}
IDLE = "exec sleep 1000"
SPIN = "echo $$ > pid.$SLURM_JOB_ID; exec python3 -c 'while True: pass'"
STEP = "srun sh -c 'echo $$ > pid.$SLURM_JOB_ID; sleep 1000; true'"
_daemons: dict[int, NodeProcess] = {}


def start_daemon(node: Node) -> None:
    cpus = {EMULATED_VARIABLE: str(CPUS[node.number])}
    command = ["omdiscd", "-n", "-i", "eth1"]
    _daemons[node.number] = node.popen(command, environment=cpus, stdout=DAEMON_LOG, stderr=DAEMON_LOG)
    node.wait_for_daemon()


def stop_daemon(node: Node, number: int = signal.SIGTERM) -> None:
    with _daemons.pop(node.number) as daemon:
        daemon.send_signal(number)
        daemon.wait(60)


@pytest.fixture(scope="module")
def cluster(run_label: str) -> Iterator[Cluster]:
    with own_cluster(3, f"{run_label}-queue", start_daemon=False, real_time=True) as made:
        for node in made.nodes.values():
            start_daemon(node)
        wait_for_map(made)
        yield made
        for node in made.nodes.values():
            stop_daemon(node)


@pytest.fixture(scope="module")
def slurm(cluster: Cluster) -> Iterator[Queue]:
    with slurm_on(cluster.nodes[1]) as queue:
        yield queue


@pytest.fixture
def queue(slurm: Queue) -> Iterator[Queue]:
    slurm.wait_for_cpus(4)
    yield slurm
    slurm.clear()


def node_mib(queue: Queue) -> int:
    return ask(queue.home, "node.facts", node=0)["tmem"] >> 20


def pid_of(queue: Queue, job: str) -> int:
    return queue.home.wait_for(lambda: int(queue.file(f"pid.{job}").read_text()), f"the start of job {job}")


def where(queue: Queue, pid: int) -> int:
    return ask(queue.home, "process.get", pid=pid)["where"]


def test_the_queue_follows_a_drain_and_kills_no_job(cluster: Cluster, queue: Queue) -> None:
    queue.submit(IDLE, "--array=1-20")
    first = queue.wait_until_running(4)
    cluster.nodes[3].run(["mosctl", "drain"])
    queue.wait_for_cpus(2)
    assert queue.jobs("running") == first
    queue.run("scancel", *first)
    queue.home.wait_for(lambda: not set(first) & set(queue.jobs("running,completing")), "the end of the first jobs")
    second = queue.wait_until_running(2)
    cluster.nodes[3].run(["mosctl", "undrain"])
    assert set(second) < set(queue.wait_until_running(4))


def test_a_job_waits_for_a_node_that_has_gone_and_lets_smaller_ones_pass(cluster: Cluster, queue: Queue) -> None:
    large = queue.submit(IDLE, "--ntasks=4", "--hold")
    cluster.nodes[3].link("down")
    queue.wait_for_cpus(2)
    queue.run("scontrol", "release", large)
    small = queue.submit(IDLE)
    assert queue.wait_until_running(1) == [small]
    queue.home.wait_for(lambda: "Needs more than the cluster" in queue.run("squeue", "-hj", large, "-o%k"), "a comment")
    queue.run("scancel", small)
    cluster.nodes[3].link("up")
    queue.home.wait_for(lambda: queue.jobs("running") == [large], "the large job")
    queue.home.wait_for(lambda: "Needs more" not in queue.run("squeue", "-ho%k"), "the end of the comment")


@pytest.mark.parametrize(
    ("options", "cpus"), [("--exclusive", 2), ("--exclusive -N1 --ntasks-per-node=3", 3), ("--tmp=10G -N1-4", 1)]
)
def test_a_script_of_another_cluster_is_told_of_its_own_processors(queue: Queue, options: str, cpus: int) -> None:
    script = "echo $SLURM_CPUS_ON_NODE $SLURM_TASKS_PER_NODE $(squeue -hj $SLURM_JOB_ID -o%W)"
    queue.submit(script, "--wait", "--output=told", *options.split())
    assert queue.file("told").read_text() == f"{cpus} {cpus} cpus:{cpus}\n"


def test_a_job_that_could_never_start_is_refused_with_what_to_write(queue: Queue) -> None:
    for options, advice in (
        ("--nodes=2 --ntasks-per-node=2", "Write --ntasks=4 instead"),
        ("-n3 --ntasks-per-node=1", "Write --ntasks=3 instead"),
        ("-n12 -c2", "Write --ntasks=2,"),
        (f"-n4 --mem-per-cpu={node_mib(queue)}", f"Write --mem={3 * node_mib(queue)}M"),
        ("--licenses=cpus:100", "Write --ntasks and --mem"),
    ):
        assert advice in queue.refusal(*options.split())
    parts = queue.home.run(["sbatch", "-n1", ":", "-n1", "--wrap", "true"], user="om", check=False)
    assert (parts.returncode, "Submit one job" in parts.stderr) == (1, True)


def test_a_workstation_in_use_does_not_count(cluster: Cluster, queue: Queue) -> None:
    lent = cluster.nodes[2]
    configure(lent, "[balancing]\nlend = true\nowner_quiet_s = 1\n")
    ask(lent, "reload")
    with lent.popen(["nomig", "sha256sum", "/dev/zero"], user="om") as owner:
        lent.wait_for(lambda: ask(lent, "balancing.lending")["owner_active"], "the owner")
        queue.wait_for_cpus(3)
        owner.send_signal(signal.SIGKILL)
    queue.wait_for_cpus(4)
    configure(lent)
    ask(lent, "reload")
    wait_for_map(cluster)


def test_without_its_daemon_home_counts_alone_and_refuses_nothing_more(cluster: Cluster, queue: Queue) -> None:
    stop_daemon(queue.home, signal.SIGKILL)
    queue.wait_for_cpus(json.loads(queue.home.run(["mosctl", "--json", "slurm-update"]).stdout)["data"]["cpus"])
    assert queue.refusal("-c2") == ""
    start_daemon(queue.home)
    wait_for_map(cluster)


def test_memory_limits_the_number_of_jobs_too(queue: Queue) -> None:
    queue.submit(IDLE, "--array=1-4", f"--mem={node_mib(queue)}")
    queue.wait_until_running(3)
    queue.home.wait_for(lambda: queue.run("squeue", "-htpending", "-o%r") == "Licenses\n", "the fourth to wait")


def test_a_task_that_fits_no_single_node_is_refused(queue: Queue) -> None:
    mib = node_mib(queue)
    for options in (["-c3"], [f"--mem={mib + 1}"], ["-c2", f"--mem-per-cpu={mib // 2 + 1}"], ["-n2", "-c3"]):
        assert "No single node has room" in queue.refusal(*options)
    for options in (["-c2", f"--mem={mib}"], ["-n4"], ["-n2", f"--mem={2 * mib}"], ["--exclusive"], ["--mem=0"]):
        assert queue.refusal(*options) == ""
    job = queue.submit(IDLE, "--hold")
    said = queue.home.run(["scontrol", "update", f"job={job}", "NumCPUs=3"], user="om", check=False)
    assert (said.returncode, "permission denied" in said.stderr) == (1, True)
    queue.run("scontrol", "update", f"job={job}", "Name=other", "TimeLimit=5")


@pytest.mark.parametrize("option", ["-c2", "--mem"])
def test_what_a_job_asks_for_guides_the_choice_of_its_host(cluster: Cluster, queue: Queue, option: str) -> None:
    is_memory = option == "--mem"
    job = queue.submit(SPIN, f"--mem={node_mib(queue)}" if is_memory else option)
    pid = pid_of(queue, job)
    with queue.home.popen(["nomig", "sha256sum", "/dev/zero"], user="om") as rival:
        explain = ["mosctl", "explain", str(pid), "2"]
        if is_memory:
            queue.home.wait_for(lambda: "MB that the job has asked for" in queue.run(*explain), "the reason")
        else:
            assert queue.home.wait_for(lambda: where(queue, pid), "the move") == 3
            queue.home.wait_for(lambda: "2 processors that the job" in queue.run(*explain), "the host's reason")
        rival.send_signal(signal.SIGKILL)


def test_mps_scancel_and_time_limits_reach_jobs_that_are_away(cluster: Cluster, queue: Queue) -> None:
    cancelled, limited = queue.submit(STEP), queue.submit(STEP, "--time=1")
    pids = [pid_of(queue, job) for job in (cancelled, limited)]
    for pid, host in zip(pids, "23", strict=True):
        queue.run("migrate", str(pid), host)
    header, *rows = map(str.split, queue.run("mps", "aux").splitlines())
    shown = {int(row[1]): (row[0], row[header.index("N#")]) for row in rows}
    assert [shown[pid] for pid in pids] == [("om", "2"), ("om", "3")]
    queue.run("scancel", cancelled)
    queue.home.wait_for(lambda: cancelled in queue.jobs("cancelled"), "the end by scancel")
    queue.home.wait_for(lambda: queue.jobs("timeout") == [limited], "the time limit", 150)
    for host in (cluster.nodes[2], cluster.nodes[3]):
        host.wait_for(lambda host=host: host.run(["pgrep", "-u", "om"], check=False).returncode == 1, "no guest")
