"""Emulation of system calls whose result on the host would differ from the result at home.

The result is computed in a thread, because that may need a request to home.  Unusual cases are left to the kernel,
which also reports any error.
"""

import asyncio
import errno
import os
from abc import ABC, abstractmethod

from migrated.linux import syscalls
from migrated.linux.seccomp_notify import InterceptedCall, answer, still_waits
from migrated.relay.pending_syscalls import PendingSyscalls

AT_FDCWD = -100


class EmulatedSyscalls(PendingSyscalls, ABC):
    """Base class that emulates one group of system calls for one guest."""

    def take(self, listener: int, call: InterceptedCall) -> None:
        """Start a task that answers the call."""
        self._begin(listener, lambda copy: self._answer(copy, call), f"call {call.number}")

    async def _answer(self, listener: int, call: InterceptedCall) -> None:
        is_emulated = False
        try:
            result = await asyncio.to_thread(self._result, call)
            is_emulated = result is not None and still_waits(listener, call) and _write_result(call, *result)
        finally:
            answer(listener, call, 0 if is_emulated else None)

    @abstractmethod
    def _result(self, call: InterceptedCall) -> tuple[int, bytes] | None:
        """Compute the call's output: an address in the caller's memory and the bytes to write there.

        Returns None to let the kernel run the call.
        """


def _write_result(call: InterceptedCall, address: int, data: bytes) -> bool:
    try:
        memory = os.open(f"/proc/{call.tid}/mem", os.O_WRONLY | os.O_CLOEXEC)
        try:
            return os.pwrite(memory, data, address) == len(data)
        finally:
            os.close(memory)
    except OSError:
        return False


def open_as_seen_by(pid: int, directory: int, path: str) -> int:
    """Resolve `directory` and `path` as openat(2) in `pid` would; returns an O_PATH descriptor.  Raises OSError."""
    if not path.startswith("/"):
        start = "cwd" if directory == AT_FDCWD else f"fd/{directory}"
        base = os.open(f"/proc/{pid}/{start}", os.O_PATH | os.O_CLOEXEC)
        try:  # not by the directory's name, which home may have changed
            return syscalls.open_beneath(base, os.fsencode(path), os.O_PATH | os.O_CLOEXEC)
        except OSError as error:
            if error.errno not in (errno.EXDEV, errno.EAGAIN):
                raise
        finally:
            os.close(base)
        path = f"{os.readlink(f'/proc/{pid}/{start}')}/{path}"
    root = os.open(f"/proc/{pid}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        return syscalls.open_in_root(root, os.fsencode(path), os.O_PATH | os.O_CLOEXEC)
    finally:
        os.close(root)
