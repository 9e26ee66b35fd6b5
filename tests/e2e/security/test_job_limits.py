"""A job's cgroup limits follow it to other nodes; the daemon's own settings do not."""

import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
MEMORY_BYTES, TASKS, QUOTA_US = 100 << 20, 12, 70_000
LIMITS = {
    "memory.limit_in_bytes": MEMORY_BYTES,
    "memory.memsw.limit_in_bytes": MEMORY_BYTES,
    "memory.max": MEMORY_BYTES,
    "memory.swap.max": 0,
    "cpu.cfs_quota_us": QUOTA_US,
    "cpu.max": QUOTA_US,
    "pids.max": TASKS,
}


@pytest.fixture
def scope(home: Node) -> Iterator[list[str]]:
    """The command prefix that runs a user's command in a cgroup one level below the one with the limits."""
    top = home.path_of("/sys/fs/cgroup")
    if (top / "cgroup.subtree_control").exists():
        (top / "cgroup.subtree_control").write_text("+memory +cpu +pids")
        groups = [top / "job.scope"]
    else:
        groups = [top / name / "job.scope" for name in ("memory", "cpu", "pids")]
    for group in groups:
        (group / "below").mkdir(parents=True)
        for name, value in LIMITS.items():
            if (group / name).exists():
                (group / name).write_text(str(value))
    joins = "".join(f"echo $$ >/sys/fs/cgroup/{group.relative_to(top)}/below/cgroup.procs; " for group in groups)
    yield ["sh", "-c", f'{joins} exec setpriv --reuid om --regid om --init-groups "$@"', "sh"]
    for group in groups:
        home.wait_for(lambda group=group: not (group / "below/cgroup.procs").read_text(), "the end of the job")
        (group / "below").rmdir()
        group.rmdir()


@pytest.fixture
def scored_shims(cluster: Cluster) -> Iterator[None]:
    """New shims have an oom_score_adj, as under the service.  It is positive, which needs no capability."""
    scores = [
        node.path_of(f"/proc/{pid}/oom_score_adj")
        for node in cluster.nodes.values()
        for pid in node.wait_for(lambda node=node: _zygotes(node), "the zygote")
    ]
    before = [score.read_text() for score in scores]
    for score in scores:
        score.write_text("300")
    yield
    for score, value in zip(scores, before, strict=True):
        score.write_text(value)


def _zygotes(node: Node) -> list[int]:
    return [int(pid) for pid in node.run(["pgrep", "-x", "om-zygote"], check=False).stdout.split()]


def _quotas_us(node: Node) -> list[int]:
    """Values from the cgroups on this node that contain a guest."""
    jobs = node.path_of("/sys/fs/cgroup").glob("**/openmosix-jail-*/job")
    return [
        int((job / name).read_text().split()[0])
        for job in jobs
        for name in ("cpu.cfs_quota_us", "cpu.max")
        if (job / name).exists() and any(procs.read_text() for procs in job.glob("**/cgroup.procs"))
    ]


def _is_killed_by(process: NodeProcess, word: str) -> bool:
    return ask(process, word) == "" and process.wait() == -signal.SIGKILL


def test_memory_that_has_moved_counts_against_the_limit(home: Node, scope: list[str]) -> None:
    with start(home, *scope, PYTHON, "/tmp/limited.py") as process:
        assert ask(process, "take 50") == "taken"
        migrate(home, process, 2, "om")
        assert ask(process, "take 20") == "taken"
        assert _is_killed_by(process, "take 40")


@pytest.mark.usefixtures("scored_shims")
def test_limits_hold_away_and_after_migrating_on(cluster: Cluster, home: Node, scope: list[str]) -> None:
    with start(home, *scope, PYTHON, "/tmp/limited.py") as process:
        assert ask(process, "take 50") == "taken"
        assert ask(process, "threads") == str(TASKS - 1)
        score = ask(process, "score")
        for number in (2, 3):
            migrate(home, process, number, "om")
            if number == 2:
                assert ask(process, "child") == "started"
            cluster.nodes[number].wait_for(lambda: ask(process, "threads") == str(TASKS - 2), "the limit on tasks")
            assert ask(process, "score") == score
            assert _quotas_us(cluster.nodes[number]) == [QUOTA_US]
        assert ask(process, "take 20") == "taken"
        assert _is_killed_by(process, "take 40")


def test_wide_does_not_start_the_workers_of_the_cluster_under_one_limit(home: Node, scope: list[str]) -> None:
    said = home.run([*scope, "mosrun", "--wide", "true"]).stderr
    assert "--wide counts only this node: its programs would share the memory limit of job.scope" in said


def test_a_job_that_shares_its_limit_stays(home: Node, scope: list[str]) -> None:
    with (
        start(home, *scope, PYTHON, "/tmp/limited.py") as one,
        start(home, *scope, PYTHON, "/tmp/limited.py") as other,
    ):
        refused = home.run(["migrate", str(one.pid), "2"], user="om", check=False)
        assert refused.returncode != 0
        assert f"it shares the memory limit of job.scope with process {other.pid}" in refused.stdout + refused.stderr
        assert ask(one, "take 1") == "taken"
