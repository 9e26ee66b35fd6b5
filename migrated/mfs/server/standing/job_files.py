"""Closes the files of a job that has ended or come home, without waiting for its host.

The host closes them only when it has cleaned up after the job, up to a second later.  Until then, a program that the
job has written could not be executed (ETXTBSY), and its locks would stay.

The order has a thread of its own, because the server's loop may be waiting for a disk or for the host.  That thread
only replaces descriptors by O_PATH ones, so the loop's tables stay valid until the host's RELEASE.
"""

import contextlib
import fcntl
import logging
import os
import socket
import struct
import threading
import time
from collections.abc import Iterator
from typing import Final

from migrated.linux.poll import readable
from migrated.mfs.server.session import ServerSession
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_JOB: Final = struct.Struct("=Q")
"""An order, and its answer."""
_TIMEOUT_S: Final = scaled(2.0)


class JobFiles:
    """The placer's side.  Create it before forking the server, which needs `servers_end`, and then close that."""

    def __init__(self) -> None:
        self._channel, self.servers_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._channel.setblocking(False)

    def release(self, job: int, *, wait: bool = True) -> None:
        """Have the server close what the job has open for writing or has locked.  Any later write of the job fails.

        With `wait`, blocks until that is done, which takes no request to the host.
        """
        if self._channel.fileno() < 0:
            return
        order, deadline_s = _JOB.pack(job), time.monotonic() + _TIMEOUT_S
        try:
            while readable([self._channel], 0) and self._channel.recv(_JOB.size):
                pass  # an answer that nothing has waited for
            self._channel.send(order)
            while wait:
                if not readable([self._channel], max(0.0, deadline_s - time.monotonic())):
                    raise TimeoutError(f"its file server has not answered within {_TIMEOUT_S:g} s")
                wait = self._channel.recv(_JOB.size) not in (order, b"")
        except (TimeoutError, BlockingIOError) as error:
            _log.warning("placer.files_still_open", extra={"job": job, "why": str(error)})
        except OSError:
            pass  # the server has ended, so all its files are closed

    def close(self) -> None:
        """The server has ended: close the descriptors."""
        self._channel.close()
        self.servers_end.close()


def serve_releases(files: JobFiles, session: ServerSession) -> None:
    """In the server: start the thread, which ends with the process.  The working directory must be /proc/self/fd."""

    def serve() -> None:
        with contextlib.suppress(ConnectionError):  # the placer has ended, and so will this process
            while order := files.servers_end.recv(_JOB.size):
                try:
                    _release(session, *_JOB.unpack(order))
                except OSError as error:  # out of descriptors
                    _log.warning("placer.files_still_open", extra={"why": str(error)})
                files.servers_end.send(order)

    threading.Thread(target=serve, name="job files", daemon=True).start()


def _release(session: ServerSession, job: int) -> None:
    with session.closing:
        for fd in _descriptors_of(session, job):
            path_only = os.open(str(fd), os.O_PATH | os.O_CLOEXEC)
            try:
                os.dup2(path_only, fd, inheritable=False)
            finally:
                os.close(path_only)
    if session.has_no_opens and session.watch is not None and session.watch.order is not None:
        session.ended_jobs.append(job)
        if any(file.job == job for file in list(session.files.values())):
            os.eventfd_write(session.watch.order.asked, 1)  # wakes the loop, which closes them


def _descriptors_of(session: ServerSession, job: int) -> Iterator[int]:
    """A file that is only read may be open for other jobs too, under an open lease."""
    for file in list(session.files.values()):
        if file.job == job:
            if file.is_inherited or fcntl.fcntl(file.fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY:
                yield file.fd
            if session.locks is not None:
                yield from session.locks.descriptors_of(file)
