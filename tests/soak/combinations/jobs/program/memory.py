"""The memory that a pool or its like shares with its workers, in which they count their items."""

from __future__ import annotations

import os
import sys
from multiprocessing.context import BaseContext

MEMORIES = "unshared", "unused-page", "counter", "raw-counter"
_RAW_BATCH = 15
"""A worker adds to a raw counter after so many items, so that it can leave home before."""


class Count:
    def __init__(self, memory: str, context: BaseContext) -> None:
        self._memory, self._unreported = memory, 0
        if memory != "unshared":
            self._lock = context.RLock()
            self._total = context.Value("i", lock=memory == "counter" and self._lock)

    def add_item(self) -> None:
        self._unreported += self._memory.endswith("counter")
        if self._memory == "counter" or self._unreported == _RAW_BATCH:
            self.report()

    def report(self) -> None:
        if self._unreported:
            with self._lock:
                self._total.value += self._unreported
            self._unreported = 0

    def check(self, items: int) -> None:
        """In the parent, once all workers have ended."""
        if self._memory.endswith("counter") and self._total.value != items:
            sys.exit(f"the workers of {os.getpid()} have counted {self._total.value} of {items} items")
