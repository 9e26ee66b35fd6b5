"""A job for checkpoints.  It writes the lines 0 to 59 to `out`, waits before 20 and 40 for the files go-20 and go-40,
and exits with 7.  Each argument adds a kind of state, which every line checks.
"""

import asyncio
import contextlib
import fcntl
import hashlib
import itertools
import mmap
import multiprocessing
import os
import socket
import sqlite3
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor


def threads(held):
    pool = held.enter_context(ThreadPoolExecutor(3))
    memory = os.urandom(1 << 16)
    digest = hashlib.sha256(memory).digest()
    while True:
        yield set(pool.map(lambda _: hashlib.sha256(memory).digest(), range(3))) == {digest}


def clocks(_held):
    pid, last = os.getpid(), (0.0, 0.0)
    while True:
        before, last = last, (time.monotonic(), time.process_time())
        yield os.getpid() == pid and before[0] <= last[0] and before[1] <= last[1]


def pool(held):
    workers = held.enter_context(multiprocessing.get_context("fork").Pool(2))
    for number in itertools.count():
        yield workers.map(abs, [-number, 1]) == [number, 1]


def nameless(held):
    shared, deleted = mmap.mmap(-1, 1 << 20), held.enter_context(tempfile.TemporaryFile(dir=".", buffering=0))
    for number in itertools.count():
        if (child := os.fork()) == 0:
            shared[0] += 1
            deleted.write(bytes([number]))
            os._exit(0)
        os.waitpid(child, 0)
        yield shared[0] == number + 1 and os.pread(deleted.fileno(), 99, 0) == bytes(range(number + 1))


def zombie(_held):
    for number in itertools.count():
        if (child := os.fork()) == 0:
            os._exit(number)
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        yield True
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == number


def unread(_held):
    """Data waits in a pipe and in a socket whose writers have gone."""
    (reader, writer), (near, far) = os.pipe(), socket.socketpair()
    os.write(writer, bytes(range(60)))
    os.close(writer)
    near.send(bytes(range(60)))
    near.close()
    for number in itertools.count():
        yield os.read(reader, 1) == far.recv(1) == bytes([number])


def events(held):
    loop = held.enter_context(contextlib.closing(asyncio.new_event_loop()))
    for number in itertools.count():
        yield loop.run_until_complete(loop.run_in_executor(None, abs, -number)) == number


def database(held):
    """Each wait falls into a transaction, whose journal is gone afterwards."""
    base = held.enter_context(contextlib.closing(sqlite3.connect("base")))
    base.execute("pragma synchronous = off")
    base.execute("create table numbers (number)")
    for number in itertools.count():
        base.commit()
        base.execute("insert into numbers values (?)", (number,))
        yield base.execute("select count(*) from numbers").fetchone() == (number + 1,)


def lock(held):
    fcntl.flock(held.enter_context(open("lock", "w")), fcntl.LOCK_EX)
    while True:
        with open("lock") as other:
            try:
                fcntl.flock(other, fcntl.LOCK_SH | fcntl.LOCK_NB)
                is_held = False
            except BlockingIOError:
                is_held = True
        yield is_held


def source(held):
    numbers = held.enter_context(open("input", "rb", buffering=0))
    for number in itertools.count():
        yield numbers.read(1) == bytes([number])


def reopened(_held):
    while True:
        with open("reopened", "a") as log:
            log.write("line\n")
        yield True


def large(_held):
    """Enough memory for a pre-copy.  Each line rewrites one part of it, and discards another."""
    part, parts = 1 << 19, [255] * 120
    memory = mmap.mmap(-1, part * len(parts), flags=mmap.MAP_PRIVATE)
    memory.write(b"\xff" * len(memory))
    for number in itertools.count():
        memory[number * part : (number + 1) * part] = bytes([number + 1]) * part
        parts[number] = number + 1
        if number % 2:
            memory.madvise(mmap.MADV_DONTNEED, (60 + number) * part, part)
            parts[60 + number] = 0
        yield memory[::4096] == b"".join(bytes([one]) * (part // 4096) for one in parts)


def listener(held):
    held.enter_context(socket.create_server(("127.0.0.1", 0)))
    yield from itertools.repeat(True)


def main():
    with contextlib.ExitStack() as held, open("out", "w", buffering=1) as out:
        checks = {name: globals()[name](held) for name in sys.argv[1:]}
        for number in range(60):
            if number in (20, 40):
                print("waiting", number, flush=True)
                while not os.path.exists(f"go-{number}"):
                    time.sleep(0.05)
            print(number, *(name for name, check in checks.items() if not next(check)), file=out)
    return 7


sys.exit(main())
