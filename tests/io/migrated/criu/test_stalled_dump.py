"""A process survives the end of a CRIU that stands still at any moment of its dump."""

import asyncio
import os
import signal
import time
from pathlib import Path

import pytest

from migrated.criu.dump import DumpOutcome, DumpRequest, local_helper, run_dump
from migrated.criu.error import CriuError
from migrated.criu.stalled_dump import survives_end_of_criu, tracer_of
from migrated.linux.procfs import status_field
from migrated.probe.maps import read_threads
from migrated.probe.status import state_of
from migrated.ptrace.parasite_pages import remove_parasites
from tests.support.guest_lab import Guest

pytestmark = [pytest.mark.root, pytest.mark.criu]

_START_THREAD = "__import__('threading').Thread(target=__import__('time').sleep, args=(999,), daemon=True).start()"


def _kill_in_turn(pid: int, turn: int, dump: asyncio.Future[DumpOutcome]) -> None:
    """Let CRIU run in short turns, and kill it after the first harmless one from `turn` on."""
    while not (criu := tracer_of([pid])) and not dump.done():
        time.sleep(0.0002)
    while criu and tracer_of([pid]):
        os.kill(criu, signal.SIGSTOP)
        while state_of(criu) not in "TZX":
            time.sleep(0.0002)
        if survives_end_of_criu(pid) and (turn := turn - 1) < 0:
            os.kill(criu, signal.SIGKILL)
            break
        os.kill(criu, signal.SIGCONT)
        time.sleep(0.0001)


@pytest.mark.parametrize("turn", range(3))
async def test_a_process_survives_a_kill_that_is_judged_harmless(tmp_path: Path, turn: int) -> None:
    (home := tmp_path / "home").mkdir()
    (images := tmp_path / "images").mkdir()
    guest = Guest(home)
    try:
        for _ in range(4):
            guest.ask(_START_THREAD)
        masks = [status_field(tid, "SigBlk") for tid in read_threads(guest.pid)]
        guest.freeze()
        request = DumpRequest(pid=guest.pid, images_dir=str(images), freeze_cgroup=guest.cgroup.path, timeout_s=60)
        dump = asyncio.ensure_future(asyncio.to_thread(run_dump, request, local_helper()))
        await asyncio.to_thread(_kill_in_turn, guest.pid, turn, dump)
        (outcome,) = await asyncio.gather(dump, return_exceptions=True)
        assert isinstance(outcome, CriuError | DumpOutcome)  # it may have finished within fewer turns
        guest.cgroup.thaw()
        remove_parasites([guest.pid])
        assert guest.ask("sane()") is True
        assert [status_field(tid, "SigBlk") for tid in read_threads(guest.pid)] == masks
    finally:
        guest.close()
