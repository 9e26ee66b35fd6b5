"""Writes messages to /dev/fuse from a separate thread, because they can block on a locked directory or page.

The kernel holds such locks until home replies. A thread blocked on one survives even SIGKILL and keeps the FUSE
descriptor open, so the descriptor's owner must answer every request until `end` returns.
"""

import contextlib
import errno
import os
import queue
import socket
import threading
from collections.abc import Callable
from functools import partial
from typing import Final

from migrated.linux.procfs import read_stat_line
from migrated.mfs.client.uid_swap import write_reply
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_structs import HEADER, REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import MAX_REQUEST_BYTES, error_reply
from migrated.mfs.protocol.invalidation_order import echo_of

_POLL_S: Final = 0.001


class BlockingNotifier:
    """A thread that writes messages to the non-blocking `fuse_fd` in order, since such a write can still block.

    The socket `echoes` yields the requests that confirm to home which messages the kernel has processed.
    With `after`, each message also waits for the earlier messages of that notifier.
    """

    def __init__(self, fuse_fd: int, after: BlockingNotifier | None = None) -> None:
        self._fuse_fd, self._after = fuse_fd, after
        self._messages: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._write_all, daemon=True)
        self.echoes, self._echo_sender = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self.told = self.written = 0
        """The numbers of the messages that have been queued, and of those that have been written."""
        self._progress = threading.Condition()

    @property
    def is_busy(self) -> bool:
        """Whether a message has yet to be written."""
        return self.told != self.written

    def is_blocked(self) -> bool:
        """Whether the thread waits for a lock in the kernel."""
        return self.is_busy and read_stat_line(f"self/task/{self._thread.native_id}").state == "D"

    def tell(self, message: memoryview) -> None:
        """Queue a message to be written after all earlier ones. Never blocks."""
        self.run(partial(self._write, bytes(message)))

    def run(self, step: Callable[[], None]) -> None:
        """Queue a function, which counts as a message."""
        if self._thread.ident is None:
            self._thread.start()
        self.told += 1
        self._messages.put(step)

    def end(self) -> None:
        """Stop the thread and wait for it, failing new requests with ENOTCONN meanwhile.

        The caller must already have answered the requests that it has read.
        """
        self.echoes.close()
        self._messages.put(None)
        while self._thread.is_alive():
            try:
                unique = HEADER.unpack(os.read(self._fuse_fd, MAX_REQUEST_BYTES)).unique
                os.write(self._fuse_fd, error_reply(unique, errno.ENOTCONN))
            except OSError:  # no request is pending, or it takes no reply
                self._thread.join(_POLL_S)
        self._echo_sender.close()

    def wait(self) -> None:
        """Block until the messages that are queued now have been written."""
        told = self.told
        with self._progress:
            self._progress.wait_for(lambda: self.written >= told)

    def _write(self, message: bytes) -> None:
        with contextlib.suppress(OSError):  # an inode, a name or a request that the kernel has forgotten
            if REPLY_HEADER.unpack(message)[1:] == (Extension.ECHO, 0):
                self._echo_sender.send(echo_of(message))
            else:
                write_reply(self._fuse_fd, message)

    def _write_all(self) -> None:
        while step := self._messages.get():
            if self._after is not None:
                self._after.wait()
            step()
            with self._progress:
                self.written += 1
                self._progress.notify_all()
