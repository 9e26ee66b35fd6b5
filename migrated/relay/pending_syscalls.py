"""Heard calls whose answers are being worked out, each in a task of its own."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from typing import Any


class OpenAnswers:
    """Those of one kind, for one guest.  Needs a running loop."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def is_busy(self) -> bool:
        """Whether somebody waits for an answer."""
        return bool(self._tasks)

    def _begin(self, listener: int, answering: Callable[[int], Coroutine[Any, Any, None]], name: str) -> None:
        """`answering` gets a copy of the listener: the guest may end meanwhile, and the number be another file's."""
        own = os.dup(listener)
        task = asyncio.create_task(answering(own), name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: os.close(own))
