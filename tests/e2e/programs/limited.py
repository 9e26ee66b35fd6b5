"""Probes the limits of its cgroup.  Answers each of `threads`, `take MB`, `score` and `child` with one line."""

import subprocess
import sys
import threading
from pathlib import Path

MOST_THREADS = 40
kept: list[object] = []


def threads() -> int:
    """How many threads it can start."""
    over = threading.Event()
    started: list[threading.Thread] = []
    try:
        while len(started) < MOST_THREADS:
            (thread := threading.Thread(target=over.wait)).start()
            started.append(thread)
    except RuntimeError:
        pass
    over.set()
    for thread in started:
        thread.join()
    while len(list(Path("/proc/self/task").iterdir())) > 1:
        pass
    return len(started)


print("ready", flush=True)
for line in sys.stdin:
    match line.split():
        case ["threads"]:
            print(threads(), flush=True)
        case ["take", megabytes]:
            kept.append(b"x" * (int(megabytes) << 20))
            print("taken", flush=True)
        case ["score"]:
            print(Path("/proc/self/oom_score_adj").read_text().strip(), flush=True)
        case ["child"]:
            kept.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
            print("started", flush=True)
