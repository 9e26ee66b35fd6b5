"""A placed job from its start to its end or return, with a real placer and standing shim."""

import asyncio
import fcntl
import signal

import pytest

from migrated.catch.messages import RanAway, RunsAtHome, WasPlaced
from migrated.core.commit_states import State
from migrated.core.reasons.placing import NotPlaced
from migrated.core.recovery.terms import RecoveryTerms
from migrated.deputy.process_lock import is_free
from migrated.home.journal import Journal
from migrated.wire.standing_requests import LinksRequest, StandingLinks
from omprotocol.paths import Paths
from tests.support.placer_rig import PlacerRig, placer_rig, until
from tests.support.standing_lab import LIMIT_S

pytestmark = [pytest.mark.root, pytest.mark.fuse]


def journal_of(rig: PlacerRig) -> Journal:
    return Journal(Paths(state_dir=rig.state_dir).journal_dir)


async def test_a_short_job_needs_neither_a_journal_record_nor_a_lock() -> None:
    async with placer_rig() as rig:
        job = await rig.place("read word; echo $$ $word > made; cat made; exit 3")
        assert await job.finish(b"said\n") == (3, b"%d said\n" % job.pid)
        await until(lambda: list(map(type, job.reports)) == [WasPlaced, RanAway])
        assert not journal_of(rig).directory.exists()
        assert not (rig.run_dir / "away").exists()


@pytest.mark.slow
async def test_an_idle_compiler_jail_outlasts_an_ordinary_one_but_not_the_daemon() -> None:
    async with placer_rig(for_compilers=True, prelude="from migrated.placer import host; host.IDLE_S = 0") as rig:
        for_compilers, links = rig.standing, await rig.ask(LinksRequest(), StandingLinks)
        await rig.link(for_compilers=False)
        await asyncio.wait_for(rig.standing.wait(), LIMIT_S)
        async with asyncio.timeout(LIMIT_S):
            while await rig.ask(LinksRequest(), StandingLinks) != links:
                await asyncio.sleep(0.01)
        rig.end_catcher()
        await asyncio.wait_for(for_compilers.wait(), LIMIT_S)


async def test_a_job_that_the_host_refuses_runs_at_home() -> None:
    async with placer_rig() as rig:
        fcntl.flock(rig.gate, fcntl.LOCK_UN)
        job = await rig.place("echo once >> log; cat log")
        assert await job.finish() == (0, b"once\n")
        await until(lambda: job.reports)
        (report,) = job.reports
        assert isinstance(report, RunsAtHome)
        assert (report.reason["code"], report.has_run_away) == (NotPlaced.START_HOST_FULL.code, False)


async def test_a_job_is_journaled_and_locked_while_it_has_the_usual_deputy() -> None:
    async with placer_rig() as rig:
        job, journal = await rig.place("echo ready; read word; echo $word"), journal_of(rig)
        assert await job.line() == b"ready\n"
        job.process.send_signal(signal.SIGCONT)  # job control needs the usual deputy
        await until(lambda: (record := journal.read(job.pid)) and record.deputy)
        assert [(record.state, record.node) for record in journal.records()] == [(State.AWAY, 2)]
        assert not is_free(rig.run_dir / "away" / str(job.pid))
        assert (await job.bring_home()).target == 1
        await until(lambda: not journal.records() and is_free(rig.run_dir / "away" / str(job.pid)))
        assert not job.is_placed
        assert await job.finish(b"home\n") == (0, b"home\n")


async def test_a_recall_needs_neither_a_daemon_nor_a_writable_journal() -> None:
    async with placer_rig() as rig:
        journal_of(rig).directory.touch()
        job = await rig.place("mkfifo fifo; exec 3<> fifo; echo through >&3; read word <&3; echo $word")
        assert await job.finish() == (0, b"through\n")
        await until(lambda: len(job.reports) == 2)
        assert isinstance(report := job.reports[1], RunsAtHome)
        assert report.has_run_away
        assert "FIFO" in str(report.reason["text"])


async def test_the_held_output_of_a_killed_job_is_written() -> None:
    async with placer_rig(recovery=RecoveryTerms(hold_s=600.0)) as rig:
        job = await rig.place(": > busy; echo said; while :; do :; done")
        await job.until_file("busy")
        async with asyncio.timeout(LIMIT_S):
            while (await job.status()).cpu_s < 0.2:  # its output has arrived before this report
                await asyncio.sleep(0.05)
        job.process.kill()
        assert await job.finish() == (-signal.SIGKILL, b"said\n")


@pytest.mark.slow
async def test_a_host_with_only_a_compiler_jail_gets_an_ordinary_one_for_another_program() -> None:
    async with placer_rig(for_compilers=True) as rig:
        job = await rig.place("flock -n lock grep ^Seccomp: /proc/self/status; echo ${TMPDIR-unset}")
        assert await job.finish() == (0, b"Seccomp:\t2\nunset\n")
        assert len((await rig.ask(LinksRequest(), StandingLinks)).migrations) == 2
