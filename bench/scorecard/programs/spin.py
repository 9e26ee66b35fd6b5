"""About one second of pure Python."""

import os
import sys

TASKS = range(int(os.environ["TASKS"]))


def spin(seed):
    for _ in range(3_500_000):
        seed = (seed * 48271 + 1) % 2147483647
    return seed


if __name__ == "__main__":
    print(spin(int(sys.argv[1])))
