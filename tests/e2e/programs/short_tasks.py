"""A pool that runs tasks of 10 ms from one line of input to the next.

The arguments are a kind of long_task.py, and "equal" or "random" for the results.  It prints the workers' PIDs,
and in the end whether each task has been answered once, and rightly.  A worker ends on the file /tmp/stop-PID.
"""

import itertools
import os
import select
import sys
import time

from long_task import submitter, use_all_workers


def task(number, results):
    done = vars(sys).setdefault("tasks_done", itertools.count(1))  # joblib would copy a global for each task
    time.sleep(0.01)
    if os.path.exists(f"/tmp/stop-{os.getpid()}"):
        sys.exit()
    return number * number, os.getpid(), next(done), os.urandom(8) if results == "random" else b""


if __name__ == "__main__":
    submit = submitter(sys.argv[1])
    print(*use_all_workers(submit), ".", flush=True)
    input()
    use_all_workers(submit)  # ends the calls in which they were waiting when they left
    print("begun", flush=True)
    results = []
    while not select.select([0], [], [], 0)[0]:
        results += [wait() for wait in [submit(task, len(results) + offset, sys.argv[2]) for offset in range(6)]]
    counts = [sorted(one[2] for one in results if one[1] == pid) for pid in {one[1] for one in results}]
    is_right = all(one[0] == number * number for number, one in enumerate(results))
    print(is_right and all(one == list(range(1, len(one) + 1)) for one in counts), "done", flush=True)
