"""A worker.  As the command `worker NAME TASK TREE ENDING PAUSE_S`, it makes up its own items."""

from __future__ import annotations

import itertools
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

from .memory import Count
from .tasks import TASKS
from .trees import TREES

HOME = "home"
POLL_S = 0.2
_SHORT_JOB_ITEMS = 30
SHORT_PAUSE_S, PAUSE_S = 0.03, 0.3


def is_open(gate: str) -> bool:
    return os.path.exists(f"gates/{gate}")


def wait_at(gate: str) -> None:
    while not is_open(gate):
        time.sleep(POLL_S)


def _compute(seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        sum(range(10_000))


def say_done(folder: Path, items: list[str]) -> None:
    with open(folder / "done", "a") as done:
        done.write("".join(f"{item}\n" for item in items))


class Worker:
    def __init__(self, name: str, task: str, tree: str, ending: str, count: Count | None = None) -> None:
        self._count = count
        self.own = Path("workers", name)
        self._task, self._tree, self._ending = TASKS[task], TREES[tree], ending
        self._is_signalled, self._recalls = False, 0
        self._pause = _compute if is_open("compute") and name != HOME else time.sleep
        self._child = None
        if self._tree.child:
            self._child = subprocess.Popen(self._tree.child, shell=True, stdin=subprocess.PIPE, cwd=self.own)
        if ending == "signal":
            signal.signal(signal.SIGUSR1, self._note_signal)
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # asyncio and executors would catch it
        (self.own / "ready").touch()

    def _note_signal(self, *_: object) -> None:
        self._is_signalled = True

    def is_stopped(self) -> bool:
        return is_open("stop") if self._ending == "stop-file" else self._is_signalled

    def do(self, item: str, pause_s: float = PAUSE_S) -> None:
        self._pause(pause_s)
        if is_open(f"recall-{self.own.name}-{self._recalls}"):
            self._recalls += 1
            socket.if_nameindex()  # only home can answer
        self._task.do(self.own, line := f"{item}\n".encode())
        if self._count:
            self._count.add_item()
        if self._tree.copies:
            os.write((self._child.stdin if self._child else sys.stdout).fileno(), line)

    def close(self) -> None:
        if self._count:
            self._count.report()
        if self._child:
            self._child.communicate()
            if self._child.returncode:
                sys.exit(f"the child of {self.own} has ended with status {self._child.returncode}")


def main(name: str, task: str, tree: str, ending: str, pause_s: str) -> None:
    worker, done = Worker(name, task, tree, ending), []
    wait_at("go")
    for number in range(_SHORT_JOB_ITEMS) if ending == "count" else itertools.count():
        if worker.is_stopped():
            break
        worker.do(item := f"{name}-{number}", float(pause_s))
        if name == HOME:  # at once, so that its items are known even if the job is lost
            say_done(worker.own, [item])
        else:
            done.append(item)
    worker.close()
    say_done(worker.own, done)


if __name__ == "__main__":
    main(*sys.argv[1:])
