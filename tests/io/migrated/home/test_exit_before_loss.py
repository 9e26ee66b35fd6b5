"""The host ends a job's link right after it has reported the exit.  A busy home reads both at once."""

import asyncio
from types import SimpleNamespace

import pytest

from migrated.home import supervise
from migrated.probe.idle_watch import IdleWatch


class Judge(supervise.Supervisor):
    _has_no_orphans_left = False
    verdict = ""

    async def _body_event(self, event, dispatcher):
        self.verdict = event
        return True

    async def _guest_lost(self, why):
        self.verdict = "lost"

    async def _watch_original(self):
        pass

    def _poll_resources(self):
        pass


@pytest.mark.parametrize("turns", range(8))
async def test_a_job_whose_exit_has_arrived_is_not_lost(monkeypatch: pytest.MonkeyPatch, turns: int) -> None:
    """`turns` of the loop before the arrival: one of them is that in which the supervisor's poll is due."""
    monkeypatch.setattr(supervise, "until_beat_s", lambda _every_s: 0)
    lease, points = SimpleNamespace(certainly_gone=lambda _now: False), SimpleNamespace(point=None)
    home = SimpleNamespace(events=asyncio.Queue(), recall_judges={}, lease=lease, points=points, is_waiting=False)
    home.idle = IdleWatch()
    dispatcher, judge = SimpleNamespace(lost=asyncio.Event(), why_lost=""), Judge(home)
    supervising = asyncio.create_task(judge._until_over(dispatcher))
    for _ in range(turns):
        await asyncio.sleep(0)
    home.events.put_nowait("exit")
    dispatcher.lost.set()
    await asyncio.wait_for(supervising, 30)
    assert judge.verdict == "exit"
