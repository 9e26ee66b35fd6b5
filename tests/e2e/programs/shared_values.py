"""A pool with one worker that has a Value and has not used it.  Argument: the start method.

For a line of input, it prints the PID of that worker.  For the next, it does so for a new pool without the Value.
"""

import gc
import multiprocessing
import os
import sys

KEPT = []


def keep(*values):
    KEPT.extend(values)


def show_worker(context, *values):
    with context.Pool(1, keep, values) as pool:
        print(pool.apply(os.getpid), flush=True)
        input()


if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    print("ready", flush=True)
    input()
    show_worker(context, context.Value("i"))
    gc.collect()
    show_worker(context)
