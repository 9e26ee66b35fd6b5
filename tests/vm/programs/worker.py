"""worker.py KIND...: works for ever, checks its results and numbers its lines. SIGUSR1 makes it exit with 7."""

import hashlib
import itertools
import mmap
import os
import random
import signal
import sys
import threading
import time
import warnings
from collections.abc import Iterator


def idle() -> Iterator[None]:
    while True:
        time.sleep(0.5)
        yield


def busy() -> Iterator[None]:
    while True:
        assert sum(range(1_000_000)) == 499_999_500_000
        yield


def threads() -> Iterator[None]:
    def hash_for_ever() -> None:
        expected = hashlib.sha256(bytes(100_000)).digest()
        while hashlib.sha256(bytes(100_000)).digest() == expected:
            time.sleep(0.1)

    workers = [threading.Thread(target=hash_for_ever, daemon=True) for _ in range(3)]
    for worker in workers:
        worker.start()
    for _ in idle():
        assert all(worker.is_alive() for worker in workers)
        yield


def forks() -> Iterator[None]:
    warnings.simplefilter("ignore", DeprecationWarning)  # about a fork beside threads
    for _ in idle():
        if not (child := os.fork()):
            time.sleep(0.05)
            os._exit(5)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 5
        yield


def shared() -> Iterator[None]:
    """Shared anonymous memory and a memfd."""
    size = 65536
    memfd = os.memfd_create("worker")
    os.ftruncate(memfd, size)
    areas = [mmap.mmap(-1, size), mmap.mmap(memfd, size)]
    content = os.urandom(size)
    for area in areas:
        area[:] = content
    for _ in idle():
        assert all(area[:] == content for area in areas), "shared memory has changed"
        yield


def large() -> Iterator[None]:
    """Enough memory for pre-copy, of which it keeps rewriting and discarding pages."""
    pages, chance = 10_000, random.Random(1)
    area = mmap.mmap(-1, pages * mmap.PAGESIZE, mmap.MAP_PRIVATE)
    # One write makes a whole huge page soft-dirty.  Allow only a few, so that the amount sent again has a bound.
    area.madvise(mmap.MADV_NOHUGEPAGE, 8 << 20)
    values = bytearray(b"\1" * pages)
    area[:: mmap.PAGESIZE] = values
    for _ in idle():
        for _ in range(10):
            page, value = chance.randrange(pages), chance.randrange(4)
            if value:
                area[page * mmap.PAGESIZE] = value
            else:
                area.madvise(mmap.MADV_DONTNEED, page * mmap.PAGESIZE, mmap.PAGESIZE)
            values[page] = value
        assert area[:: mmap.PAGESIZE] == values, "its memory has changed"
        yield


signal.signal(signal.SIGUSR1, lambda *_: sys.exit(7))
work = {"idle": idle, "busy": busy, "threads": threads, "forks": forks, "shared": shared, "large": large}
for number, *_ in zip(itertools.count(1), *(work[kind]() for kind in sys.argv[1:])):
    print(number, flush=True)
