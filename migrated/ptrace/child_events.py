"""Shares SIGCHLD among the tracers of one process.  The event loop allows only one handler for a signal."""

import asyncio
import signal
import weakref
from collections.abc import Callable

_listeners: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, list[Callable[[], None]]] = weakref.WeakKeyDictionary()


def on_child_event(listener: Callable[[], None]) -> None:
    """Have the running loop call `listener` whenever a child or tracee has stopped or ended.  Idempotent."""
    if (loop := asyncio.get_running_loop()) not in _listeners:
        loop.add_signal_handler(signal.SIGCHLD, _tell, _listeners.setdefault(loop, []))
        # Injected calls cause thousands of SIGCHLD in one turn of the loop, and one of them is enough.
        signal.set_wakeup_fd(signal.set_wakeup_fd(-1), warn_on_full_buffer=False)
    if listener not in _listeners[loop]:
        _listeners[loop].append(listener)


def _tell(listeners: list[Callable[[], None]]) -> None:
    for listener in listeners:
        listener()
