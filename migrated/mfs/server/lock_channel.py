"""The shim's end of the socket on which a file server asks about the locks of deputies; see `locks`."""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable, Sequence
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.file_locks import LockReply, LockRequest, pack, unpack_lock_request

_REQUEST_BYTES: Final = 4096


class LockChannel:
    """The socket to a file server, which needs `server_end`.  Calls `process` for each request.  Call `close`."""

    def __init__(self, process: Callable[[LockRequest], None]) -> None:
        self._process = process
        self._socket, self.server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        asyncio.get_running_loop().add_reader(self._socket.fileno(), self._read)

    @property
    def is_closed(self) -> bool:
        return self._socket.fileno() < 0

    def reply(self, answer: LockReply, descriptors: Sequence[int] = ()) -> None:
        """Send the answer to a request."""
        with contextlib.suppress(OSError):  # the file server has ended
            socket.send_fds(self._socket, [pack(answer)], descriptors, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)

    def close(self) -> None:
        """Close both ends."""
        asyncio.get_running_loop().remove_reader(self._socket.fileno())
        self._socket.close()
        self.server_end.close()

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while data := self._socket.recv(_REQUEST_BYTES, socket.MSG_DONTWAIT):
                self._process(unpack_lock_request(data))
            asyncio.get_running_loop().remove_reader(self._socket.fileno())


def or_failure(answer: Callable[[LockRequest], LockReply], request: LockRequest) -> LockReply:
    """The result of `answer`, or the reply that reports its error."""
    try:
        return answer(request)
    except ProcessGone:
        return LockReply(request.number, left=False)  # its locks ended with it
    except OSError as error:
        return LockReply(request.number, error.errno or errno.ENOLCK)
