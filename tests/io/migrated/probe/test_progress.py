"""What counts as the progress of a move, on real processes."""

import asyncio
import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from migrated.probe.progress import HelperWork, Stalled, unless_stalled


@contextlib.contextmanager
def repeating(statement: str) -> Iterator[int]:
    program = f"import mmap, os, time\nzeros = os.open('/dev/zero', 0)\nos.write(1, b'.')\nwhile True: {statement}"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            process.stdout.read(1)
            yield process.pid
        finally:
            process.kill()


@pytest.mark.parametrize("statement", ["pass", "time.sleep(0.01); os.read(zeros, 8)"])
async def test_a_helper_that_spins_or_polls_makes_no_progress(statement: str) -> None:
    with repeating(statement) as pid, pytest.raises(Stalled):
        async with unless_stalled(HelperWork(lambda: [pid]), limit_s=0.2):
            await asyncio.sleep(30)


@pytest.mark.parametrize("statement", ["os.read(zeros, 4096)", "mmap.mmap(-1, 4096)[0] = 1"])
async def test_a_helper_that_reads_or_fills_memory_makes_progress(statement: str) -> None:
    with repeating(statement) as pid:
        work = HelperWork(lambda: [pid])
        async with asyncio.timeout(30):
            while work() < 5:
                await asyncio.sleep(0.01)


async def test_a_step_that_makes_progress_outlasts_the_limit() -> None:
    async with unless_stalled(time.monotonic, limit_s=0.05):
        await asyncio.sleep(0.3)


async def test_the_own_work_of_a_blocked_loop_is_no_stall() -> None:
    async with unless_stalled(limit_s=0.2):
        time.sleep(0.4)
        await asyncio.sleep(0.001)


async def test_another_timeout_is_no_stall() -> None:
    with pytest.raises(TimeoutError, match="its own"):
        async with unless_stalled():
            raise TimeoutError("its own")
