"""Evaluates each line of its input and prints the result, or the errno.  The names below are there for those lines."""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import queue
import select
import signal
import sqlite3
import sys
import threading
import time

libc = ctypes.CDLL(None, use_errno=True)
libc.sem_open.restype = ctypes.c_void_p


def opened(path: str, flags: int = os.O_RDWR | os.O_CREAT) -> int:
    fd = os.open(path, flags)
    if not os.fstat(fd).st_size:
        os.ftruncate(fd, mmap.PAGESIZE)
    return fd


def mapped(path: str, *, writable: bool = True) -> mmap.mmap:
    fd = opened(path) if writable else opened(path, os.O_RDONLY)
    memory = mmap.mmap(fd, 0, access=mmap.ACCESS_WRITE if writable else mmap.ACCESS_READ)
    os.close(fd)
    return memory


def lock_byte(fd: int) -> None:
    fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 1 << 30)  # as SQLite does


def compete(fd: int) -> int:
    """Try to lock the byte until there is input, and return how often that succeeded."""
    print("competing", flush=True)
    successes = 0
    while not select.select([0], [], [], 0)[0]:
        with contextlib.suppress(BlockingIOError):
            lock_byte(fd)
            successes += 1
    sys.stdin.readline()
    return successes


def wait_for(path: str) -> None:
    print("waiting", flush=True)
    while not os.path.exists(path):
        time.sleep(0.01)


def sizes_around_signal(path: str) -> "queue.Queue[int]":
    """Gets the size of the file now, and from another thread after SIGUSR1."""

    def wait() -> None:
        signal.sigwait({signal.SIGUSR1})
        sizes.put(os.stat(path).st_size)

    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    sizes: queue.Queue[int] = queue.Queue()
    sizes.put(os.stat(path).st_size)
    threading.Thread(target=wait, daemon=True).start()
    return sizes


def semaphore(name: str) -> ctypes.c_void_p:
    return ctypes.c_void_p(libc.sem_open(name.encode(), os.O_CREAT, 0o600, 0))


def take(unit: ctypes.c_void_p) -> int:
    print("waiting", flush=True)
    return int(libc.sem_timedwait(unit, (ctypes.c_long * 2)(int(time.time()) + 60, 0)))


def execute(path: str, statement: str, times: int = 1) -> object:
    """Run the statement, each time in a new connection, and return its last first row."""
    for _ in range(times):
        with contextlib.closing(sqlite3.connect(path, timeout=60, isolation_level=None)) as database:
            row = database.execute(statement).fetchone()
    return row


print("ready", flush=True)
for line in iter(sys.stdin.readline, ""):
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(errno.errorcode[error.errno or 0], flush=True)
