"""Reads the memory of an arriving guest's sibling, so that the pages which both have inherited need not be sent."""

import contextlib
import threading
from collections.abc import Sequence
from pathlib import Path

from migrated.core.page_runs import Run
from migrated.jail.guest_records import GuestSpec, read_guests
from migrated.linux import guest_cgroup
from migrated.memory.process_vm import ProcessMemory


class SiblingMemory:
    """Only guests of the same home and user are read.  The page stream verifies what is read.  Call `close`."""

    def __init__(self, spec: GuestSpec) -> None:
        self._spec = spec
        self._opened: dict[int, ProcessMemory | None] = {}
        self._closing = contextlib.ExitStack()
        self._lock = threading.Lock()

    def read(self, sibling: int, runs: Sequence[Run], into: memoryview) -> bool:
        """A `ReadSibling`."""
        try:
            with self._lock:
                if sibling not in self._opened:
                    self._opened[sibling] = self._open(sibling)
            if (memory := self._opened[sibling]) is not None:
                memory.read(runs, into)
        except OSError:  # it has left, or has unmapped these pages
            return False
        return memory is not None

    def close(self) -> None:
        """Close what was opened."""
        self._closing.close()

    def _open(self, sibling: int) -> ProcessMemory | None:
        spec = self._spec
        for guest in read_guests(Path(spec.run_dir)):
            if (guest.home, guest.home_id, guest.uid, guest.pid) == (spec.home, spec.home_id, spec.uid, sibling):
                memory = self._closing.enter_context(ProcessMemory(guest.host_pid, keeps_sharing=True))
                if guest_cgroup.is_member(guest.host_pid, guest.migration_id):  # its PID has not been reused
                    return memory
        return None
