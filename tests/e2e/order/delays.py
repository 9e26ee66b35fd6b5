"""Delays single channels between home and host, by stopping the threads that serve them for most of the time."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import psutil

from migrated.linux.libc import libc
from migrated.linux.process_title import PREFIX
from omlab.node import Node

_SEIZE, _INTERRUPT, _DETACH = 0x4206, 0x4207, 17
_WAIT_ALL = 0x40000000
_RUNNING_S = 0.001


class Delay(NamedTuple):
    """`roles`: the titles of the helpers.  `is_main`: stop their event loops, or else all their other threads."""

    is_at_home: bool
    roles: tuple[str, ...]
    is_main: bool
    stopped_s: float
    is_busy: bool = False
    """Whether home also sends a steady stream of messages, whose flushes cross the job's requests."""


DELAYS = {
    "file server": Delay(True, ("files",), True, 0.005),
    "file server, with messages": Delay(True, ("files",), True, 0.005, is_busy=True),
    "home shim": Delay(True, ("home", "placer"), True, 0.02),
    "FUSE proxy": Delay(False, ("files",), True, 0.005),
    "invalidations": Delay(False, ("files",), False, 0.03),
    "guest shim": Delay(False, ("guest", "standing"), True, 0.02),
    "guest shim's threads": Delay(False, ("guest", "standing"), False, 0.03),
}


@contextlib.contextmanager
def delaying(delay: Delay, home: Node, hosts: list[Node]) -> Iterator[None]:
    """Keep up the delay while the context lasts."""
    pids = [pid for node in ([home] if delay.is_at_home else hosts) for pid in _helpers(node, delay.roles)]
    is_over = threading.Event()

    def pulse() -> None:
        while not is_over.wait(_RUNNING_S):
            threads = [tid for pid in pids for tid in ([pid] if delay.is_main else _other_threads(pid)) if _stop(tid)]
            time.sleep(delay.stopped_s)
            while threads := [tid for tid in threads if not _resume(tid)]:  # one may wait for another, in the kernel
                time.sleep(_RUNNING_S)

    thread = threading.Thread(target=pulse)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def _helpers(node: Node, roles: tuple[str, ...]) -> Iterator[int]:
    for process in psutil.Process(node.init_pid).children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.name().removeprefix(PREFIX) in roles:
                yield process.pid


def _other_threads(pid: int) -> list[int]:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return [int(task.name) for task in Path(f"/proc/{pid}/task").iterdir() if int(task.name) != pid]
    return []


def _stop(tid: int) -> bool:
    """False if the thread has ended.  Unlike SIGSTOP, ptrace stops a single thread, and the parent is not told."""
    if is_seized := libc.ptrace(_SEIZE, tid, 0, 0) == 0:
        libc.ptrace(_INTERRUPT, tid, 0, 0)
    return is_seized


def _resume(tid: int) -> bool:
    """False if the thread has not stopped yet."""
    found, status = os.waitpid(tid, _WAIT_ALL | os.WNOHANG)
    if found:
        is_signal = os.WIFSTOPPED(status) and not status >> 16
        libc.ptrace(_DETACH, tid, 0, os.WSTOPSIG(status) if is_signal else 0)
    return bool(found)
