"""The fence for files: which jobs the file server no longer serves.  See docs/dev/recovery.md, "The fence".

The shim closes it for a job that is over at home, however that came about.  The server closes it itself for a rollback,
and when the root of a job asks for a change although its deputy has ended.  It learns that from the kernel, since the
parent may see the exit before the shim does.
"""

import contextlib
import errno
import mmap
import os
from typing import Final

from migrated.linux.poll import readable
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import WRITE_IN, Header
from migrated.mfs.protocol.job_slots import JOB_SLOTS
from migrated.mfs.server.session import ServerSession
from migrated.probe.status import state_of
from omprotocol import linux_calls

SOLE_JOB: Final = 1
"""The job of a server that is not a standing one."""
UNKNOWN_JOB: Final = 0
FENCED: Final = frozenset({Opcode.OPEN, Opcode.OPENDIR, Opcode.SETLK, Opcode.SETLKW})
"""The requests that change nothing, and are refused nevertheless."""


class FileFence:
    """The jobs that may change no more files, in shared memory.

    Create it before forking the server.  Each word has one writer.

    A job is a positive number, and later jobs have higher numbers.
    """

    def __init__(self) -> None:
        words = memoryview(mmap.mmap(-1, 8 * 3 * JOB_SLOTS)).cast("q")
        self._deputies = words[:JOB_SLOTS]
        self._by_shim, self._by_server = words[JOB_SLOTS : 2 * JOB_SLOTS], words[2 * JOB_SLOTS :]
        self._has_cut = False

    def add(self, job: int, pid: int) -> None:
        """In the shim, before the job runs: `pid` is its root at home."""
        self._deputies[job % JOB_SLOTS] = pid

    def close(self, job: int) -> None:
        """In the shim: refuse all further changes of the job.  Idempotent."""
        self._by_shim[job % JOB_SLOTS] = max(job, self._by_shim[job % JOB_SLOTS])

    def cut(self, job: int) -> None:
        """The same in the server.  The body may still run, so a change by no known job could be its."""
        self._by_server[job % JOB_SLOTS], self._has_cut = job, True

    def is_closed(self, job: int) -> bool:
        """Whether either side has closed it for this job."""
        slot = job % JOB_SLOTS
        return job <= self._by_shim[slot] or job <= self._by_server[slot]

    def has_root_ended(self, job: int) -> bool:
        """Whether the job's parent may have seen its end."""
        return bool(pid := self._deputies[job % JOB_SLOTS]) and _has_ended(pid)

    def admits(self, job: int, *, changes: bool, is_roots: bool = False) -> bool:
        """In the server: whether to carry out a request.  `is_roots`: it is a change that the job's root asks for."""
        if job == UNKNOWN_JOB:
            return not (changes and self._has_cut)
        if self.is_closed(job):
            return False
        if is_roots and self.has_root_ended(job):
            self.cut(job)  # for its descendants too: they would go on from a change that has not been made
            return False
        return True


def job_of(session: ServerSession, header: Header, body: memoryview) -> int:
    """On a standing connection the proxy has put the job's number in place of the PID (`mfs.client.job_numbers`)."""
    if not session.options.is_standing:
        return SOLE_JOB
    if header.pid == UNKNOWN_JOB and header.opcode == Opcode.WRITE:  # the kernel writes a mapped page back
        with contextlib.suppress(OSError, ValueError):  # a bad request, which fails when it is carried out
            return session.file(WRITE_IN.unpack(body).fh).job
    return header.pid


def _has_ended(pid: int) -> bool:
    try:
        pidfd = linux_calls.pidfd_open(pid)
    except OSError as error:  # without a free descriptor, the shim's own fence follows in a moment
        return error.errno == errno.ESRCH
    try:
        return bool(readable([pidfd], 0)) or state_of(pid) == "Z"  # see migrated.deputy.exit_delay
    finally:
        os.close(pidfd)
