"""Delays single channels between home and host, by stopping the threads that serve them for most of the time."""

import contextlib
import os
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psutil

from migrated.linux.libc import libc
from migrated.linux.process_title import PREFIX
from omlab.node import Node
from tests.e2e.order.crossing_daemon import SWITCH

_SEIZE, _INTERRUPT, _DETACH = 0x4206, 0x4207, 17
_WAIT_ALL = 0x40000000
_RUNNING_S = 0.001


class _Helper(NamedTuple):
    """The helpers with the titles `roles`: their event loops if `is_main`, or else all their other threads."""

    roles: tuple[str, ...]
    stopped_s: float
    at_home: bool = False
    is_main: bool = True

    def pids(self, home: Node, hosts: list[Node]) -> list[int]:
        return [pid for node in ([home] if self.at_home else hosts) for pid in _helpers(node, self.roles)]

    def stop(self, pids: list[int]) -> list[int]:
        return [tid for pid in pids for tid in ([pid] if self.is_main else _other_threads(pid)) if _stop(tid)]


@contextlib.contextmanager
def _crossing(home: Node, _hosts: list[Node]) -> Iterator[None]:
    with home.path_of(SWITCH).open("r+b", buffering=0) as switch:
        os.pwrite(switch.fileno(), b"\1", 0)
        try:
            yield
        finally:
            os.pwrite(switch.fileno(), b"\0", 0)


@contextlib.contextmanager
def _stopping(helper: _Helper, home: Node, hosts: list[Node]) -> Iterator[None]:
    pids = helper.pids(home, hosts)
    is_over = threading.Event()

    def pulse() -> None:
        while not is_over.wait(_RUNNING_S):
            threads = helper.stop(pids)
            time.sleep(helper.stopped_s)
            _resume_all(threads)

    thread = threading.Thread(target=pulse)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


@contextlib.contextmanager
def stalled(helper: str, home: Node, hosts: list[Node]) -> Iterator[None]:
    """Stop one of `HELPERS` without a break."""
    threads = HELPERS[helper].stop(HELPERS[helper].pids(home, hosts))
    assert threads
    try:
        yield
    finally:
        _resume_all(threads)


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


def _resume_all(threads: list[int]) -> None:
    while threads := [tid for tid in threads if not _resume(tid)]:  # one may wait for another, in the kernel
        time.sleep(_RUNNING_S)


HELPERS = {
    "file server": _Helper(("files",), 0.005, at_home=True),
    "home shim": _Helper(("home", "placer"), 0.02, at_home=True),
    "FUSE proxy": _Helper(("files",), 0.005),
    "invalidations": _Helper(("files",), 0.03, is_main=False),
    "guest shim": _Helper(("guest", "standing"), 0.02),
    "guest shim's threads": _Helper(("guest", "standing"), 0.03, is_main=False),
}
DELAYS = {"crossing checks": _crossing} | {name: partial(_stopping, helper) for name, helper in HELPERS.items()}
"""Each takes the home and the hosts, and returns a context in which the delay lasts."""
