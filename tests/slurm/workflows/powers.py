"""The work of each job: half a minute of computing, for a result that `pow` gives at once."""

import sys

PARTS = 3
ROUNDS, PRIME = 360_000_000, 1_000_003
"""A job must outweigh the start of its client, which uses up to 15 s of CPU time at home."""


def slow_power(part: int) -> int:
    result, base = 1, part + 2
    for _ in range(ROUNDS):
        result = result * base % PRIME
    return result


if __name__ == "__main__":
    print(slow_power(int(sys.argv[1])))
