"""Reports its limits twice a second.  SIGUSR1: take 40 MB.  SIGHUP: become unmovable."""

import mmap
import signal
import threading
import time
from pathlib import Path

MOST_THREADS = 20
RESERVED_BYTES = 2 << 40
"""Too much for a dump and, before Linux 6.7, for a return in place."""
kept: list[object] = [b"x" * (70 << 20)]
wanted: list[int] = []


def threads() -> int:
    """How many it can start."""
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
    return len(started)


for number in (signal.SIGUSR1, signal.SIGHUP):
    signal.signal(number, lambda number, _: wanted.append(number))
while True:
    time.sleep(0.5)
    match wanted.pop() if wanted else None:
        case signal.SIGUSR1:
            kept.append(b"x" * (40 << 20))
            print("taken", flush=True)
        case signal.SIGHUP:
            kept.append(mmap.mmap(-1, RESERVED_BYTES, mmap.MAP_PRIVATE, mmap.PROT_READ))
            print("reserved", flush=True)
    print(f"threads={threads()} score={Path('/proc/self/oom_score_adj').read_text().strip()}", flush=True)
