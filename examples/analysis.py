"""Finds the number with the longest Collatz sequence, with a process pool.

    mosrun --wide python3 analysis.py [LIMIT]

Nothing here knows of openMosix. Under --wide, Pool() starts a worker for each processor of the cluster.
"""

import argparse
from multiprocessing import Pool

TASK_SIZE = 50_000


def steps(number: int) -> int:
    """How many steps lead from `number` to 1."""
    count = 0
    while number != 1:
        number = 3 * number + 1 if number % 2 else number // 2
        count += 1
    return count


def longest(numbers: range) -> tuple[int, int]:
    """The most steps that any of the numbers takes, and that number."""
    return max((steps(number), number) for number in numbers)


def tasks(limit: int) -> list[range]:
    """The numbers from 1 to `limit`, in pieces that take some tenths of a second each."""
    return [range(first, min(first + TASK_SIZE, limit + 1)) for first in range(1, limit + 1, TASK_SIZE)]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Find the number up to LIMIT with the longest Collatz sequence.")
    parser.add_argument("limit", metavar="LIMIT", nargs="?", type=int, default=10_000_000)
    if (limit := parser.parse_args().limit) < 1:
        parser.error("LIMIT must be at least 1")
    with Pool() as pool:
        most, best = max(pool.imap(longest, tasks(limit)))
    print(f"{best} takes {most} steps")
