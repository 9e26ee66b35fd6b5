"""The open files of a compiler jail's connection, on which the server sees no open and no close.

A file is opened for reading at its lookup, so that a job can go on reading it whatever happens to its name or mode, and
can come home with it.  It is opened for writing at a job's first write.  A job's files are closed when it has ended.
"""

import errno
import os
from collections import deque
from typing import Final

from migrated.mfs.protocol.fuse_structs import HEADER, RELEASE_IN
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server import ops_files
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.session import ServerSession

ALL_JOBS: Final = -1
"""In place of a job: the file stays open while the host's kernel knows it, since any job may open it unseen."""
READERS_MAX: Final = 2048
"""Beyond this the oldest is closed, and opened again by its name if it is read."""
_ENDED_MAX: Final = 4096
_NO_HEADER: Final = HEADER.unpack(bytes(HEADER.size))
_READING: Final = os.O_RDONLY | os.O_NONBLOCK


class CompilerHandles:
    """Adds and removes `session.files`."""

    def __init__(self, session: ServerSession) -> None:
        self._session = session
        self._readers: dict[tuple[int, int], int] = {}
        """Handles, by node id and job."""
        self._ended: deque[int] = deque(maxlen=_ENDED_MAX)

    def find_reader(self, node: Inode, job: int) -> int | None:
        """The handle through which `job` can read the file, if it is open."""
        return self._readers.get((node.id, job)) or self._readers.get((node.id, ALL_JOBS))

    def open_reader(self, node: Inode, job: int) -> int:
        """Open the regular file anew for `job`, and return its handle.  Raises OSError."""
        session = self._session
        handle = session.new_handle()
        fd = session.nodes.open_file(node.id, _READING)
        if fd is None:
            fd = session.open_retrying(session.nodes.path(node.id), _READING)
        self.close_reader(node.id, job)
        if len(self._readers) >= READERS_MAX:
            self.close_reader(*next(iter(self._readers)))
        self._add(handle, fd, node, job)
        self._readers[node.id, job], node.used_fd = handle, fd
        return handle

    def share_reader(self, node: Inode, job: int) -> None:
        """Keep the file that `job` has just opened for ALL_JOBS."""
        self.close_reader(node.id, ALL_JOBS)
        self._readers[node.id, ALL_JOBS] = handle = self._readers.pop((node.id, job))
        self._session.files[handle].job = ALL_JOBS

    def close_reader(self, node_id: int, job: int) -> None:
        """Undo `open_reader`, if it was called."""
        if (handle := self._readers.pop((node_id, job), None)) is not None:
            self._close(handle)

    def open_writer(self, handle: int, node_id: int, job: int) -> None:
        """Open a file under this handle.  If that fails, its writes do, like any that the proxy has acknowledged."""
        session, error = self._session, 0
        node = session.nodes.known(node_id) or session.nodes.root
        try:
            if job in self._ended:
                raise OSError(errno.EBADF, "its job has ended")
            fd = session.open_at_home(session.nodes.get(node_id).fd, os.O_WRONLY | os.O_NONBLOCK)
        except OSError as failure:
            fd, error = os.dup(node.fd if node.fd >= 0 else session.nodes.root.fd), failure.errno or errno.EIO
        self._add(handle, fd, node, job).late_error = error

    def writes(self, node: Inode, job: int) -> bool:
        """Whether `job` has created the file or written to it."""
        readers = self._readers.get((node.id, job))
        files = self._session.files.items()
        return any(file.node is node and file.job == job and handle != readers for handle, file in files)

    def close_job(self, job: int) -> None:
        """Close the files of a job that has ended, and those that belong to no running job."""
        self._ended.append(job)
        for handle, file in list(self._session.files.items()):
            if file.job != ALL_JOBS and (file.job in self._ended or not (file.job or file.is_inherited)):
                self.close_reader(file.node.id, file.job)
                self._close(handle)

    def _close(self, handle: int) -> None:
        ops_files.release(self._session, _NO_HEADER, memoryview(RELEASE_IN.pack(handle, 0, 0, 0)))

    def _add(self, handle: int, fd: int, node: Inode, job: int) -> ServedFile:
        self._session.files[handle] = file = ServedFile(fd, node)
        file.job = job
        node.handles += 1
        return file
