"""Suspending a process when memory is short: its parent does not notice, and it is always resumed."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from migrated.daemon.suspensions import Suspensions
from migrated.deputy.process_lock import ProcessLock, is_free
from migrated.linux.spawn import Shims
from omdiscd.balancing.sampling.sampler import cpu_used_s
from omprotocol.errors import MosixError

pytestmark = [pytest.mark.root, pytest.mark.timeout(120)]
DEADLINE_S = 60.0


@pytest.fixture
def job() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, "-c", "while True: pass"]) as process:
        yield process
        process.kill()


async def _until_it_runs(pid: int) -> None:
    before, deadline = cpu_used_s(pid), time.monotonic() + DEADLINE_S
    while cpu_used_s(pid) <= before:
        assert time.monotonic() < deadline, "it stands still"
        await asyncio.sleep(0.01)


async def _suspended(holds: Suspensions, pid: int, seconds: float = 300.0) -> asyncio.Task[None]:
    """Start suspending `pid` and wait until it is frozen.  Returns the task, which ends when the process resumes."""
    task = asyncio.create_task(holds.suspend(pid, seconds))
    deadline = time.monotonic() + DEADLINE_S
    while not holds.shim_of(pid):
        assert not task.done()
        assert time.monotonic() < deadline
        await asyncio.sleep(0.01)
    return task


async def test_a_suspended_process_uses_no_cpu_until_it_is_resumed(
    tmp_path: Path, job: subprocess.Popen[bytes]
) -> None:
    shims = Shims()
    holds = Suspensions(tmp_path, shims)
    try:
        task = await _suspended(holds, job.pid)
        before = cpu_used_s(job.pid)
        assert os.waitid(os.P_PID, job.pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT) is None
        await asyncio.sleep(0.1)
        assert cpu_used_s(job.pid) == before
        await holds.resume(job.pid)
        await task
        await _until_it_runs(job.pid)
        assert list((tmp_path / "held").iterdir()) == []
    finally:
        shims.close()


async def test_a_suspension_ends_after_its_time(tmp_path: Path, job: subprocess.Popen[bytes]) -> None:
    shims = Shims()
    try:
        await Suspensions(tmp_path, shims).suspend(job.pid, 0.05)
        await _until_it_runs(job.pid)
    finally:
        shims.close()


async def test_a_suspension_that_is_only_starting_can_be_ended(tmp_path: Path, job: subprocess.Popen[bytes]) -> None:
    with contextlib.closing(Shims()) as shims:
        holds = Suspensions(tmp_path, shims)
        task = asyncio.create_task(holds.suspend(job.pid, 300.0))
        await asyncio.sleep(0)
        await holds.resume(job.pid)
        assert task.done()
        await _until_it_runs(job.pid)


async def test_a_suspension_and_a_move_exclude_each_other(tmp_path: Path, job: subprocess.Popen[bytes]) -> None:
    with contextlib.closing(Shims()) as shims:
        holds, lock_dir = Suspensions(tmp_path, shims), tmp_path / "away" / str(job.pid)
        await _suspended(holds, job.pid)
        assert not is_free(lock_dir)
        await holds.resume(job.pid)
        lock = ProcessLock.take(lock_dir, job.pid)
        with pytest.raises(MosixError, match="is being moved"):
            await holds.suspend(job.pid, 300.0)
        lock.release()


async def test_a_suspension_ends_with_the_daemon(
    tmp_path: Path, job: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.closing(Shims()) as shims, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as daemon:
        monkeypatch.setattr("migrated.daemon.suspensions.os", SimpleNamespace(getpid=lambda: daemon.pid))
        task = await _suspended(Suspensions(tmp_path, shims), job.pid)
        daemon.kill()
        await task
        await _until_it_runs(job.pid)


async def test_the_process_is_resumed_after_its_shim_or_the_daemon_is_killed(
    tmp_path: Path, job: subprocess.Popen[bytes]
) -> None:
    shims = Shims()
    holds = Suspensions(tmp_path, shims)
    task = await _suspended(holds, job.pid)
    os.kill(holds.shim_of(job.pid), signal.SIGKILL)
    await task
    await _until_it_runs(job.pid)

    task = await _suspended(holds, job.pid)
    shim = holds.shim_of(job.pid)
    task.cancel()  # simulate the death of the daemon, then kill the shim too
    os.kill(shim, signal.SIGKILL)
    shims.close()
    later = Shims()
    await Suspensions(tmp_path, later).resume_leftovers()
    await _until_it_runs(job.pid)
    later.close()


@pytest.mark.parametrize("is_reaped", [True, False])
async def test_a_process_that_has_just_ended_causes_no_traceback(
    tmp_path: Path, job: subprocess.Popen[bytes], capfd: pytest.CaptureFixture[str], is_reaped: bool
) -> None:
    with contextlib.closing(Shims()) as shims:
        suspending = asyncio.create_task(Suspensions(tmp_path, shims).suspend(job.pid, 300.0))
        await asyncio.sleep(0)  # it has seen the process, and starts the shim
        job.kill()
        os.waitid(os.P_PID, job.pid, os.WEXITED | (0 if is_reaped else os.WNOWAIT))
        (outcome,) = await asyncio.gather(suspending, return_exceptions=True)
    assert outcome is None or outcome.code == "no-such-process"
    assert "Traceback" not in capfd.readouterr().err
