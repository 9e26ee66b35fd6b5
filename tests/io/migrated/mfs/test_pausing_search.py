"""A pause in the searches for mappings never gives the file server an old result."""

import asyncio

import pytest

from migrated.mfs.server.caching import pausing_search
from migrated.mfs.server.caching.pausing_search import PausingSearch

DEADLINE_S = 30


async def test_the_first_use_ends_a_pause_and_gets_the_next_result(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pausing_search, "_SEARCH_TIMEOUT_S", DEADLINE_S)
    search = PausingSearch()
    with search.connected():
        pause = asyncio.create_task(search.pause())
        assert not (await asyncio.wait([pause], timeout=0.02))[0]
        server = asyncio.create_task(asyncio.to_thread(search.update))
        await asyncio.wait_for(pause, DEADLINE_S)
        with search.searching():
            search.publish({(1, 2)}, 1)
        assert await server == {(1, 2)}


async def test_no_pause_follows_a_search_during_which_a_file_was_opened() -> None:
    search = PausingSearch()
    with search.searching():
        search.update()
    assert (await asyncio.wait([asyncio.create_task(search.pause())], timeout=DEADLINE_S))[0]
