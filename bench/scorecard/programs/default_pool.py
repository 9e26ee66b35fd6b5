"""A pool with the default start method and size."""

import multiprocessing

from spin import TASKS, spin

if __name__ == "__main__":
    with multiprocessing.Pool() as pool:
        print(pool.map(spin, TASKS))
