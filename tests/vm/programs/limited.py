"""Reports its limits twice a second.  SIGUSR1: take 40 MB.  SIGUSR2: start a child.  SIGHUP: become unmovable."""

import ctypes
import os
import signal
import subprocess
import threading
import time
from pathlib import Path

MOST_THREADS = 20
PTRACE_TRACEME = 0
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


def start_traced_child() -> None:
    if os.fork() == 0:
        ctypes.CDLL(None).ptrace(PTRACE_TRACEME, 0, 0, 0)
        print("traced", flush=True)
        signal.pause()


for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP):
    signal.signal(number, lambda number, _: wanted.append(number))
while True:
    time.sleep(0.5)
    match wanted.pop() if wanted else None:
        case signal.SIGUSR1:
            kept.append(b"x" * (40 << 20))
            print("taken", flush=True)
        case signal.SIGUSR2:
            kept.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
            print("child", flush=True)
        case signal.SIGHUP:
            start_traced_child()
    print(f"threads={threads()} score={Path('/proc/self/oom_score_adj').read_text().strip()}", flush=True)
