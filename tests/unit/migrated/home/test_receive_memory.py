"""How long home waits for the last pass of a return on a silent link."""

import asyncio
from types import SimpleNamespace

import pytest

from migrated.home.receive_memory import _by_link
from migrated.memory.stream import StreamBroken


@pytest.mark.parametrize(("error", "timeouts"), [(StreamBroken("its memory has stopped arriving"), 1), (None, 2)])
async def test_only_a_stream_that_has_delivered_its_pages_extends_the_wait(error, timeouts):
    """The move keeps the job from being recovered, so it must not wait twice for a host that is cut off."""
    receiving, waits = asyncio.get_running_loop().create_future(), []

    async def next_answer(timeout_s):
        waits.append(timeout_s)
        if not receiving.done():
            receiving.set_exception(error) if error else receiving.set_result(None)
        raise TimeoutError

    with pytest.raises(TimeoutError):
        await _by_link(SimpleNamespace(next_answer=next_answer), print, receiving)
    assert len(waits) == timeouts
