"""What a job of Slurm has asked for decides which nodes may take its processes."""

import msgspec
import pytest

from balancer.candidates import pair_reason
from balancer.events import AskLease, LeaseAsked, ProcessSample, Tick, VectorReceived
from balancer.facts import Limits
from balancer.leases import LeaseAsk
from balancer.memory import MB
from balancer.starts.slots import NodeSize
from omdiscd.balancing.sampling.slurm_tasks import SlurmTask, shares_of, slurm_task_in
from omdiscd.placement.candidates import large_enough
from tests.unit.balancer.test_decide import GB, peer, process
from tests.unit.balancer.test_node import core, entry, loops


@pytest.mark.parametrize(
    ("variables", "task"),
    [
        ("PATH=/bin SLURM_MEM_PER_NODE=5 MY_SLURM_JOB_ID=7", None),
        ("SLURM_JOB_ID=7", SlurmTask(7, 1, 1, 0)),
        ("SLURM_JOB_ID=7 SLURM_CPUS_PER_TASK=4 SLURM_MEM_PER_NODE=100", SlurmTask(7, 1, 4, 100 * MB)),
        ("SLURM_CPUS_PER_TASK=4 SLURM_MEM_PER_CPU=100 SLURM_JOB_ID=7", SlurmTask(7, 1, 4, 400 * MB)),
        ("SLURM_JOB_ID=7 SLURM_NTASKS=5 SLURM_MEM_PER_NODE=100", SlurmTask(7, 5, 1, 20 * MB)),
        (f"SLURM_JOB_ID=7 SLURM_NTASKS=0 SLURM_CPUS_PER_TASK=-2 SLURM_MEM_PER_CPU={10**400}", SlurmTask(7, 1, 1, 0)),
        ("SLURM_JOB_ID=7 SLURM_CPUS_PER_TASK=99999 SLURM_MEM_PER_CPU=999999999", SlurmTask(7, 1, 99999, 1 << 50)),
    ],
)
def test_the_environment_names_a_task(variables: str, task: SlurmTask | None) -> None:
    assert slurm_task_in(variables.replace(" ", "\0").encode() + b"\0") == task


def test_more_processes_than_tasks_share_what_their_job_has_asked_for() -> None:
    threads, pool, ranks = SlurmTask(1, 1, 4, 800), SlurmTask(2, 1, 4, 800), SlurmTask(3, 6, 2, 100)
    shares = shares_of({10: threads, 20: pool, 21: pool, 30: ranks})
    assert shares == {10: (4, 800), 20: (2, 400), 21: (2, 400), 30: (2, 100)}


@pytest.mark.parametrize(
    ("asked", "why"),
    [
        ({"asked_cpus": 2, "asked_bytes": 2 * GB}, ""),
        ({"asked_cpus": 3}, "it has fewer than the 3 processors that the job has asked for"),
        ({"asked_bytes": 3000 * MB}, "too little memory free for the 3000 MB that the job has asked for"),
    ],
)
def test_a_smaller_node_takes_the_process_only_in_an_emergency(asked: dict[str, float], why: str) -> None:
    pair = process(10, **asked), peer(2, cpus=2.0), 3, Limits()
    assert pair_reason(*pair) == why
    assert pair_reason(*pair, emergency=True) == ""


def test_a_program_is_placed_only_on_hosts_that_are_large_enough() -> None:
    hosts = [NodeSize(node, cpus, 1.0, free_bytes=free) for node, cpus, free in ((2, 1, 9), (3, 2, 4), (4, 2, 5))]
    assert large_enough(None, SlurmTask(7, 1, 2, 5), hosts) == {4}
    assert large_enough(frozenset({2, 3}), SlurmTask(7, 1, 1, 5), hosts) == {2}


def test_the_lease_covers_the_memory_asked_for() -> None:
    home, asks = core(members=(2,)), []
    for now in map(float, range(1, 8)):
        home.handle(VectorReceived(2, ((entry(2, int(now)), 0.1),)), now - 0.5)
        jobs = tuple(msgspec.structs.replace(one, asked_bytes=2 * GB) for one in loops(4, now))
        asks += [one.ask for one in home.handle(Tick(jobs, 4 * GB, 1 * GB), now) if isinstance(one, AskLease)]
    assert {ask.rss_bytes for ask in asks} == {2 * GB}


def test_a_host_keeps_that_memory_from_further_guests_without_being_short() -> None:
    host = core(cpus=4.0)
    host.handle(Tick((ProcessSample(10, 2, 1.0, 0.0, 0.5 * GB, asked_bytes=2.5 * GB),), 4 * GB, 1 * GB), 1.0)
    assert (host.offer().mem_free, host.mem_free()) == (1 * GB, 3 * GB)
    asks = (LeaseAsked(LeaseAsk(3, 7, 1.0, size, 5.0, home=3)) for size in (1.5 * GB, 0.5 * GB))
    assert [host.handle(ask, 1.5)[0].granted for ask in asks] == [False, True]
