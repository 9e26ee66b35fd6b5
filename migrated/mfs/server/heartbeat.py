"""Sends heartbeats while the file server is busy with one long request, such as a large fsync.

A thread sends an empty notification whenever a request has lasted longer than the interval. The server holds
`stream_lock` while it uses the stream, so the two never write at once.
"""

import threading
import time
from typing import Final

from migrated.linux.resumable_stream import Stream
from migrated.mfs.protocol.fuse_wire import notification

BUSY_LIMIT_S: Final = 600.0
"""Heartbeats stop after this long in one request, so that the host treats the server as hung."""
ALIVE: Final = notification(0)
"""The heartbeat message."""


class Heartbeat:
    """Context manager that runs the heartbeat thread. Entering it acquires `stream_lock` for the server's loop."""

    def __init__(self, stream: Stream, interval_s: float) -> None:
        self.stream_lock = threading.Lock()
        self.served = 0
        self._stream = stream
        self._interval_s = interval_s
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="heartbeat", daemon=True)

    def __enter__(self) -> Heartbeat:
        self.stream_lock.acquire()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self.stream_lock.release()
        self._thread.join()

    def _run(self) -> None:
        seen, since = -1, time.monotonic()
        while not self._stop.wait(self._interval_s):
            if self.served != seen:
                seen, since = self.served, time.monotonic()
            elif time.monotonic() - since < BUSY_LIMIT_S and self.stream_lock.acquire(blocking=False):
                try:
                    if not self._stop.is_set():
                        self._stream.sendall(ALIVE)
                except OSError:
                    return
                finally:
                    self.stream_lock.release()
