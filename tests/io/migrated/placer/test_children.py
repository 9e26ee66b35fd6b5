"""A learned program may have children on its host, until they would be better off at home."""

import os
import signal

import pytest

from migrated.catch.messages import RanAway, RunsAtHome, WasPlaced
from migrated.probe.status import children
from tests.support.forking_neighbour import forking_neighbours
from tests.support.placer_rig import RigJob, placer_rig, until

pytestmark = [pytest.mark.root, pytest.mark.fuse]
WHERE = "while read name value; do test $name = Seccomp: && echo $value; done < /proc/self/status; :"
"""Prints 2 on the host and 0 at home, without a fork."""


def forks(count: int) -> str:
    return f"i=0; while [ $i -lt {count} ]; do i=$(echo $((i + 1))); done"


async def why_recalled(job: RigJob) -> object:
    await until(lambda: len(job.reports) == 2)
    report = job.reports[1]
    assert isinstance(report, RunsAtHome)
    return report.reason["text"]


async def test_it_comes_home_before_its_children_cost_home_too_much() -> None:
    async with placer_rig() as rig:
        within = await rig.place(f"{forks(16)}; {WHERE}", is_learned=True)
        assert await within.finish() == (0, b"2\n")
        await until(lambda: list(map(type, within.reports)) == [WasPlaced, RanAway])
        beyond = await rig.place(f"{forks(17)}; {WHERE}; read line; echo $i", is_learned=True)
        assert await beyond.line() == b"0\n"
        assert await why_recalled(beyond) == "it was about to start more than 16 child processes"
        assert await beyond.finish(b"\n") == (0, b"17\n")


async def test_a_child_has_its_pid_at_home() -> None:
    async with placer_rig() as rig:
        job = await rig.place(f"sh -c 'echo $$; exec sleep 60'; echo $?; {WHERE}", is_learned=True)
        child = int(await job.line())
        assert child in children(job.process.pid)
        os.kill(child, signal.SIGINT)
        assert await job.finish() == (0, b"130\n2\n")


async def test_a_child_outlives_a_young_root_that_is_killed() -> None:
    async with placer_rig() as rig:
        waits = "while read _ _ _ parent _ < /proc/self/stat; [ $parent = $$ ]; do sleep 0.05; done"
        job = await rig.place(f"(echo ready; {waits}; until [ $({WHERE}) = 0 ]; do sleep 0.05; done; echo home) & wait")
        assert await job.line() == b"ready\n"
        with forking_neighbours():
            job.process.kill()
            assert await job.finish() == (-signal.SIGKILL, b"home\n")


async def test_it_comes_home_before_a_thread_would_get_an_id_that_is_not_kept_for_it() -> None:
    program = "from threading import Thread\nfor _ in range(128): (one := Thread()).start(); one.join()\nprint(input())"
    async with placer_rig() as rig:
        job = await rig.place(f"exec /usr/bin/python3 -IS -c '{program}'", is_learned=True)
        assert await why_recalled(job) == "it was about to start more than 127 threads"
        assert await job.finish(b"at home\n") == (0, b"at home\n")


async def test_it_comes_home_with_its_busy_children() -> None:
    worker = "(until [ -e go ]; do i=0; while [ $i -lt 9999 ]; do i=$((i + 1)); done; done; echo done) &"
    async with placer_rig(lease_s=5.0) as rig:
        job = await rig.place(f"{worker} {worker} wait; {WHERE}", is_learned=True)
        try:
            assert await why_recalled(job) == "it ran several busy processes at once"
        finally:
            (job.directory / "go").touch()
        assert await job.finish() == (0, b"done\ndone\n0\n")
