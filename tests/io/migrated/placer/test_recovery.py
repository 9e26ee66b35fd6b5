"""A placed job whose host is lost, with a real placer and standing shim."""

from __future__ import annotations

import signal

import pytest

from migrated.wire.loss_records import take_losses
from tests.support.placer_rig import placer_rig, until

pytestmark = [pytest.mark.root, pytest.mark.fuse]
WAIT = ": > waits; read word"


async def test_the_jobs_of_a_lost_host_start_anew_if_their_points_are_valid() -> None:
    async with placer_rig() as rig:
        jobs = [await rig.place(f"echo 1 >> log; {WAIT}; echo $word >> log; cat log") for _ in range(3)]
        answered = await rig.place(f"echo question; {WAIT}")
        assert await answered.line() == b"question\n"
        for job in jobs:
            await job.until_file("waits")
        await rig.lose_host()
        for job in jobs:
            await until(lambda job=job: not job.is_placed)
            assert await job.finish(b"2\n") == (0, b"1\n2\n")
        assert await answered.finish() == (-signal.SIGKILL, b"")
        assert sorted(loss.is_recovered for loss in take_losses(rig.run_dir)) == [False, True, True, True]


async def test_a_young_job_does_not_wait_for_a_silent_host() -> None:
    async with placer_rig(lease_s=1.0) as rig:
        job = await rig.place(f"echo 1 >> log; {WAIT}; echo $word >> log; cat log")
        await job.until_file("waits")
        with rig.silent_host():
            await until(lambda: not job.is_placed)
            assert await job.finish(b"2\n") == (0, b"1\n2\n")
