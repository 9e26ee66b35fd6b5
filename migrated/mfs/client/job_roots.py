"""Marks the changes that the root of a job asks for, so that home can refuse them once it has been killed there.

The kernel names the calling thread by its ID in the PID namespace of the mount, which is one below the proxy's.
"""

import contextlib
import mmap
import os

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import status_field
from migrated.mfs.protocol.job_slots import JOB_SLOTS
from migrated.mfs.protocol.root_mark import mark_as_roots
from migrated.probe.status import descendants


class JobRoots:
    """The PID of each job's root, shared with the proxy.  A moved job has the number 0.

    The shim creates it before it forks the proxy.
    """

    def __init__(self) -> None:
        self._pids = memoryview(mmap.mmap(-1, 8 * JOB_SLOTS)).cast("q")
        self._threads: dict[int, dict[str, int]] = {}
        """By slot, the root's threads: for each name in its task directory, the ID that requests have."""
        self._answers: dict[int, tuple[int, int, bool]] = {}
        """By slot, the last root and thread that were looked up, and whether that thread is the root's."""

    def add(self, pid: int, job: int = 0) -> None:
        """In the shim, before the job runs: `pid` is its root on this node."""
        self._pids[job % JOB_SLOTS] = pid

    def mark(self, request: memoryview, thread: int, job: int = 0) -> None:
        """In the proxy, before the request is answered.  `thread` has made it."""
        if not (thread and (root := self._pids[slot := job % JOB_SLOTS])):
            return
        if (answer := self._answers.get(slot)) is None or answer[:2] != (root, thread):
            known = self._threads[slot] if answer is not None and answer[0] == root else {}
            self._threads[slot] = threads = _threads_of(root, known)
            self._answers[slot] = answer = root, thread, thread in threads.values()
        if answer[2]:
            mark_as_roots(request)

    def find_thread(self, thread: int, job: int = 0) -> int | None:
        """In the proxy: the ID on this node of a thread that has made a request; None if it is not below the root."""
        with contextlib.suppress(ProcessGone):
            for pid in [root, *descendants(root)] if (root := self._pids[job % JOB_SLOTS]) else ():
                for name, known_as in _threads_of(pid, {}).items():
                    if known_as == thread:
                        return int(name)
        return None


def _threads_of(pid: int, known: dict[str, int]) -> dict[str, int]:
    threads = {}
    with contextlib.suppress(OSError):  # the root has ended, and left orphans
        for name in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError, IndexError):  # the thread has ended
                threads[name] = known.get(name) or int(status_field(int(name), "NSpid").split()[1])
    return threads
