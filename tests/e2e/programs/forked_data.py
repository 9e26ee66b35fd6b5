"""Forks three workers that share 80 MB with it.  Each input line is a worker's number and an expression for it."""

import mmap
import os
import sys
import zlib

MB = 1 << 20
data = mmap.mmap(-1, 80 * MB, mmap.MAP_PRIVATE)
megabyte = os.urandom(MB - 8)
for at in range(0, len(data), MB):
    data.write(at.to_bytes(8, "big") + megabyte)
added: list = []


def change(number: int) -> None:
    """Write, clear and discard some of the data, and map more memory, which a host joins to its mapping."""
    data[number * MB : number * MB + 5000] = os.urandom(5000)
    data[10 * MB : 11 * MB] = bytes(MB)
    data.madvise(mmap.MADV_DONTNEED, 20 * MB, MB)
    data.madvise(mmap.MADV_DONTNEED, 30 * MB, mmap.PAGESIZE)
    added.append(more := mmap.mmap(-1, 4 * MB, mmap.MAP_PRIVATE))
    more.write(b"more")


def digest() -> int:
    return sum(map(zlib.crc32, (data, *added)))


def fork() -> tuple:
    (asked, orders), (answers, answered) = os.pipe(), os.pipe()
    if os.fork() == 0:
        os.close(orders)
        while order := os.read(asked, 4096):
            os.write(answered, f"{eval(order)}\n".encode())
        os._exit(0)
    os.close(asked), os.close(answered)
    return orders, answers


def ask(worker: int, order: str) -> str:
    os.write(workers[worker][0], order.encode())
    return os.read(workers[worker][1], 4096).decode().strip()


workers: list = []
for _ in range(3):
    workers.append(fork())
print("ready", flush=True)
for line in sys.stdin:
    number, order = line.split(maxsplit=1)
    print(ask(int(number), order), flush=True)
