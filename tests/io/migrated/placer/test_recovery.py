"""A placed job whose host is lost, with a real placer and standing shim."""

import asyncio
import contextlib
import os
import shlex
import signal

import pytest

from migrated.core.recovery.terms import RecoveryTerms
from migrated.wire.loss_records import take_losses
from tests.support.fault_lab import BAR_RESTORE_IN_PLACE, barring
from tests.support.placer_rig import PlacerRig, RigJob, placer_rig, until
from tests.support.standing_lab import LIMIT_S, OWNER

pytestmark = [pytest.mark.root, pytest.mark.fuse]
WAIT = ": > waits; read word"
MAKE_SHARED, OPEN_SHARED = ": > shared", "exec 8< shared"
LONG_S = 0.5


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


@pytest.mark.slow
async def test_a_young_job_does_not_wait_for_a_silent_host() -> None:
    async with placer_rig(lease_s=1.0) as rig:
        job = await rig.place(f"echo 1 >> log; {WAIT}; echo $word >> log; cat log")
        await job.until_file("waits")
        with rig.silent_host():
            await until(lambda: not job.is_placed)
            assert await job.finish(b"2\n") == (0, b"1\n2\n")


@pytest.mark.slow
@pytest.mark.parametrize("takes_errors", [False, True])
async def test_a_terminal_that_only_collects_output_gets_no_notice_and_no_line_twice(takes_errors: bool) -> None:
    """mpirun gives each rank such a terminal, and copies from it to its own standard output."""
    with contextlib.ExitStack() as opened:
        master, slave = (opened.enter_context(open(fd, "rb", buffering=0)) for fd in os.openpty())
        os.fchown(slave.fileno(), OWNER.uid, OWNER.gid)
        os.set_blocking(master.fileno(), False)
        redirect = f"> {os.ttyname(slave.fileno())}" + " 2>&1" * takes_errors
        async with placer_rig() as rig:
            script = ": > waits; echo one; until [ -e go ]; do :; done; echo two"
            job = await rig.place(script, redirect=redirect)
            await job.until_file("waits")
            async with asyncio.timeout(LIMIT_S):
                while (await job.status()).cpu_s < 0.2:  # its output has arrived before this report
                    await asyncio.sleep(0.05)
            await rig.lose_host()
            await until(lambda: not job.is_placed)
            (job.directory / "go").touch()
            assert await job.finish() == (0, b"")
        output = master.readall()
    assert b"goes on at home" in output if takes_errors else output == b"one\r\ntwo\r\n"


async def until_new_point(job: RigJob) -> None:
    """For a job whose exec is no longer a valid point."""
    async with asyncio.timeout(LIMIT_S):
        while (await job.status()).outlook.repeat_s is None:
            await asyncio.sleep(0.05)


async def until_last_point(rig: PlacerRig, job: RigJob) -> None:
    """The same, for a job that has run OPEN_SHARED.  Another job's lock on that file then prevents further points."""
    await until_new_point(job)
    await (await rig.place(f"exec 9< {job.directory}/shared; flock -n 9 && {WAIT}")).until_file("waits")
    assert job.is_placed


@pytest.mark.slow
async def test_a_lock_denies_a_new_point_only_to_the_jobs_that_have_its_file_open() -> None:
    async with placer_rig(recovery=RecoveryTerms(interval_s=LONG_S, share=0.5)) as rig:
        holder = await rig.place(f"{OPEN_SHARED}; flock -n 8; echo question; {WAIT}", MAKE_SHARED)
        assert await holder.line() == b"question\n"
        other = await rig.place(f"echo question; {WAIT}")
        assert await other.line() == b"question\n"
        for job in holder, other:
            job.process.send_signal(signal.SIGCONT)
        await until_new_point(other)
        async with asyncio.timeout(LIMIT_S):
            while "file lock" not in str((await holder.status()).outlook):
                await asyncio.sleep(0.05)


async def test_a_long_job_gets_a_new_point_where_it_is_and_goes_on_from_there() -> None:
    script = f"echo 1 >> log; echo one >&3; echo question; read word; echo 2 $word >> log; echo two >&3; {WAIT}"
    async with placer_rig(recovery=RecoveryTerms(interval_s=LONG_S, share=0.5)) as rig:
        job = await rig.place(f"{OPEN_SHARED}; {script}; echo 3 $word >> log; echo three >&3", MAKE_SHARED, "3> out")
        neighbour = await rig.place(f"exec 3< /etc/passwd; echo 1 > log; {WAIT}; cat log")
        assert await job.line() == b"question\n"  # which has voided its first point
        job.process.send_signal(signal.SIGCONT)  # for the usual deputy, which an older job has anyway
        await until_last_point(rig, job)
        job.send(b"answer\n")
        await job.until_file("waits")
        await neighbour.until_file("waits")
        await rig.lose_host()
        await until(lambda: not job.is_placed and not neighbour.is_placed)
        assert await job.finish(b"last\n") == (0, b"")
        assert (job.directory / "log").read_text() == "1\n2 answer\n3 last\n"
        assert (job.directory / "out").read_text() == "one\ntwo\nthree\n"
        assert await neighbour.finish(b"\n") == (0, b"1\n")


async def test_a_file_that_was_open_at_a_new_point_is_not_brought_back() -> None:
    async with placer_rig(recovery=RecoveryTerms(interval_s=LONG_S, share=0.5)) as rig:
        script = f"{OPEN_SHARED} 3< input; echo question; read word; rm input; {WAIT}"
        job = await rig.place(script, f"{MAKE_SHARED}; echo data > input")
        assert await job.line() == b"question\n"
        job.process.send_signal(signal.SIGCONT)
        await until_last_point(rig, job)
        job.send(b"answer\n")
        await job.until_file("waits")
        await rig.lose_host()
        assert await job.finish() == (-signal.SIGKILL, b"")
        assert not (job.directory / "input").exists()


@pytest.mark.slow
async def test_a_job_that_cannot_come_home_for_a_call_starts_anew_there() -> None:
    async with placer_rig(prelude="from migrated.home import recalls; recalls.RETRY_TIMEOUT_S = 4.0") as rig:
        blocked = f"top=$PWD; {BAR_RESTORE_IN_PLACE}; exec 3<> $top/fifo; echo through >&3; read word <&3; echo $word"
        waits = "until [ -e barred ]; do sleep 0.02; done"
        job = await rig.place(f"echo once >> log; {waits}; bash -c '{blocked}'; cat log", "mkfifo fifo")
        with barring(job.directory):
            assert await job.finish() == (0, b"through\nonce\n")
        assert not take_losses(rig.run_dir), "no host was lost"


@pytest.mark.slow
async def test_a_large_job_is_copied_in_rounds_and_recovered_with_its_last_writes() -> None:
    program = (
        "import sys, zlib; data = bytearray(b'x') * (200 << 20); print(flush=True); input()\n"
        "data[::4096] = b'y' * (200 << 8); print(zlib.crc32(data), flush=True); input(); print(zlib.crc32(data))"
    )
    async with placer_rig(recovery=RecoveryTerms(interval_s=LONG_S, share=0.5)) as rig:
        job = await rig.place(f"{OPEN_SHARED}; exec python3 -IS -c {shlex.quote(program)}", MAKE_SHARED)
        assert await job.line() == b"\n"
        job.process.send_signal(signal.SIGCONT)
        await until_new_point(job)
        job.send(b"\n")
        checksum = await job.line()
        await until_last_point(rig, job)
        await rig.lose_host()
        await until(lambda: not job.is_placed)
        assert await job.finish(b"\n") == (0, checksum)
