"""A file that home replaces without pause must not take all of a guest shim's threads."""

import asyncio
import queue
import threading

from migrated.mfs.path_lookups import PathLookups

LIMIT_S = 60


async def test_a_flood_of_lookups_takes_one_thread_and_ends_with_a_lookup_of_each_path():
    begun, may_end = queue.SimpleQueue(), threading.Event()
    lookups = PathLookups(lambda path: begun.put(path) or may_end.wait(LIMIT_S))
    lookups.add(b"state")
    assert await asyncio.to_thread(begun.get, timeout=LIMIT_S) == b"state"
    for path in [b"state", b"other"] * 1000:
        lookups.add(path)
    assert await asyncio.to_thread(begun.empty), "a thread is free, and no second lookup has begun"
    may_end.set()
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
    assert [begun.get() for _ in range(begun.qsize())] == [b"state", b"other"]
