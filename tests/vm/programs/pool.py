"""Repeats one computation in a pool and prints its result each time, until the file `enough` exists."""

import hashlib
import multiprocessing
import os
import sys

STEPS = int(sys.argv[1]) if sys.argv[1:] else 100_000


def part(number: int) -> int:
    return sum(n * n % (number + 7) for n in range(STEPS))


with multiprocessing.Pool() as pool:
    while True:
        print(hashlib.sha256(repr(pool.map(part, range(6), chunksize=1)).encode()).hexdigest(), flush=True)
        if os.path.exists("enough"):
            break
