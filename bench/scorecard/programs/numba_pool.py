"""Each task calls a function that numba compiles and caches."""

from concurrent.futures import ProcessPoolExecutor

import numba
from spin import TASKS


@numba.njit(cache=True)
def spin(seed):
    for _ in range(110_000_000):
        seed = (seed * 48271 + 1) % 2147483647
    return seed


def task(number):
    return spin(number)


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        print(list(pool.map(task, TASKS)))
