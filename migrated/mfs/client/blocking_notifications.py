"""Messages at which the kernel may block: for a directory, or a page, that is held until home has answered.

Owns the thread that writes them.  While that is blocked not even SIGKILL ends it, nor is the FUSE descriptor closed
with its process: so whoever has the descriptor answers every request until `end` returns.
"""

from __future__ import annotations

import contextlib
import errno
import os
import queue
import socket
import threading
from typing import Final

from migrated.mfs.client.connection import MAX_REQUEST_BYTES
from migrated.mfs.protocol.fuse_structs import HEADER, REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import error_reply
from migrated.mfs.protocol.invalidation_order import ECHO, echo_of

_LOOK_S: Final = 0.001


class SlowNews:
    """For the non-blocking `fuse_fd`.  `echoes` gives the requests that tell home how far the kernel has got."""

    def __init__(self, fuse_fd: int) -> None:
        self._fuse_fd = fuse_fd
        self._messages: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._write_all, daemon=True)
        self.echoes, self._echoing = socket.socketpair(type=socket.SOCK_SEQPACKET)

    def tell(self, message: memoryview) -> None:
        """Have it written behind all earlier ones.  Never blocks."""
        if self._thread.ident is None:
            self._thread.start()
        self._messages.put(bytes(message))

    def end(self) -> None:
        """Refuse the kernel's requests until the thread has ended.  Those that were read must have their answers."""
        self.echoes.close()
        self._messages.put(b"")
        while self._thread.is_alive():
            try:
                unique = HEADER.unpack(os.read(self._fuse_fd, MAX_REQUEST_BYTES)).unique
                os.write(self._fuse_fd, error_reply(unique, errno.ENOTCONN))
            except OSError:  # no request, or one that wants no answer
                self._thread.join(_LOOK_S)
        self._echoing.close()

    def _write_all(self) -> None:
        while message := self._messages.get():
            with contextlib.suppress(OSError):  # an inode, a name or a request that the kernel has forgotten
                if REPLY_HEADER.unpack(message)[1:] == (ECHO, 0):
                    self._echoing.send(echo_of(message))
                else:
                    os.write(self._fuse_fd, message)
