"""Tells the server of a standing connection which job has made a request, so that it can keep an undo log for each.

The kernel names the calling thread by its ID in the standing jail.  Each job has its own PID namespace below that one.
The proxy looks the namespace up while the thread waits for its reply, and puts the job's number in place of the ID.
"""

import asyncio
import contextlib
import mmap
import os
import struct
from collections.abc import Iterator
from typing import Final

from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, changes_something
from omprotocol import linux_calls

_THREAD: Final = struct.Struct("=I")
_THREAD_AT: Final = 32
_SLOTS: Final = 1 << 16
"""The kernel gives a namespace the lowest free inode number, so two rarely share a slot."""
_ALSO_NUMBERED: Final = frozenset({Opcode.OPEN, Opcode.OPENDIR, Opcode.SETLK, Opcode.SETLKW})
_UNKNOWN: Final = 0


class JobNumbers:
    """Which placed job a request belongs to, in shared memory.

    The standing shim creates it before it forks the proxy.

    `mount_point`: where this node has /mfs, if anywhere.
    """

    def __init__(self, mount_point: str | None) -> None:
        words = memoryview(mmap.mmap(-1, 8 * (_SLOTS + 2))).cast("Q")
        self._entries, self._shims_proc_fd, self._shims_job = words[:_SLOTS], words[_SLOTS:], words[_SLOTS + 1 :]
        self._mount_name = os.fsencode(os.path.basename(mount_point or "/mfs")) + b"\0"
        self._shim_pid = os.getpid()
        self._proc_fd = -1
        self._last_write = b"", _UNKNOWN

    def set_jail(self, proc_fd: int) -> None:
        """In the shim: `proc_fd` is a /proc that shows the standing jail, and stays open."""
        self._shims_proc_fd[0] = proc_fd

    def add(self, job: int, init_pid: int) -> None:
        """In the shim's loop, before the job runs: `init_pid` is the init of its namespace.  Raises OSError.

        The entry stays until init has exited, since a killed job can still have requests on their way to the proxy.
        Init's pidfd keeps the kernel from giving the namespace's number to another job meanwhile.
        """
        loop = asyncio.get_running_loop()
        namespace = os.stat(f"/proc/{init_pid}/ns/pid").st_ino
        slot, entry, pidfd = namespace % _SLOTS, namespace << 32 | job, linux_calls.pidfd_open(init_pid)

        def remove() -> None:
            if self._entries[slot] == entry:
                self._entries[slot] = 0
            loop.remove_reader(pidfd)
            os.close(pidfd)

        self._entries[slot] = entry
        loop.add_reader(pidfd, remove)

    @contextlib.contextmanager
    def acting_for(self, job: int) -> Iterator[None]:
        """In the shim: meanwhile, the requests from outside the jail are this job's."""
        self._shims_job[0] = job
        try:
            yield
        finally:
            self._shims_job[0] = _UNKNOWN

    def number(self, opcode: int, request: memoryview, *, is_needed: bool = False) -> None:
        """In the proxy: put the job's number into a request, if the server needs it; 0 if it is not known."""
        body = request[HEADER_BYTES:]
        if is_needed:
            job = self.job_of(request)
        elif opcode == Opcode.WRITE:
            if (handle := bytes(body[:8])) != self._last_write[0]:  # jobs share no files that are open for writing
                self._last_write = handle, self.job_of(request)
            job = self._last_write[1]
        elif opcode == Opcode.LOOKUP:
            job = self.job_of(request) if body == self._mount_name else _UNKNOWN
        elif opcode in _ALSO_NUMBERED or changes_something(opcode, body):
            job = self.job_of(request)
        else:
            return
        _THREAD.pack_into(request, _THREAD_AT, job)

    def job_of(self, request: memoryview) -> int:
        """In the proxy, before the request is answered: the number of its job; 0 if it is not known."""
        if not (thread := _THREAD.unpack_from(request, _THREAD_AT)[0]):
            return self._shims_job[0]
        if not (namespace := self._namespace_of(thread)):
            return _UNKNOWN
        known, job = divmod(self._entries[namespace % _SLOTS], 1 << 32)
        return job if known == namespace else _UNKNOWN

    def has_ended(self, thread: int) -> bool:
        """In the proxy: whether a thread that has made a request is gone.  0 is the shim."""
        return bool(thread) and not self._namespace_of(thread)

    def _namespace_of(self, thread: int) -> int:
        if not self._shims_proc_fd[0]:
            return 0
        try:
            if self._proc_fd < 0:
                self._proc_fd = copy_descriptor(self._shim_pid, self._shims_proc_fd[0])
            link = os.readlink(f"{thread}/ns/pid", dir_fd=self._proc_fd)
        except OSError:  # the thread has ended
            return 0
        return int(link.removeprefix("pid:[").removesuffix("]"))
