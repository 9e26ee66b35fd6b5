"""Calls of the guest that this shim carries out for it, since home's answer is not this kernel's.

That is done in a thread, as home may have to be asked.  Whatever is out of the ordinary the kernel does as it is told,
which also says what is wrong.
"""

from __future__ import annotations

import asyncio
import os
from abc import ABC, abstractmethod
from typing import Final

from migrated.linux import syscalls
from migrated.linux.seccomp_notify import InterceptedCall, answer, still_waits
from migrated.relay.pending_syscalls import OpenAnswers

_PAGE_BYTES: Final = 4096
_PATH_MAX: Final = 4096
AT_FDCWD = -100


class ToldCalls(OpenAnswers, ABC):
    """Those of one kind, for one guest."""

    def take(self, listener: int, call: InterceptedCall) -> None:
        """See that it is answered."""
        self._begin(listener, lambda own: self._answer(own, call), f"call {call.number}")

    async def _answer(self, listener: int, call: InterceptedCall) -> None:
        told = False
        try:
            result = await asyncio.to_thread(self._result, call)
            told = result is not None and still_waits(listener, call) and _written(call, *result)
        finally:
            answer(listener, call, 0 if told else None)

    @abstractmethod
    def _result(self, call: InterceptedCall) -> tuple[int, bytes] | None:
        """What the call writes, and where; None: let the kernel do it."""


def read_path(call: InterceptedCall, address: int) -> bytes:
    """The path there in the caller's memory.  Raises OSError, ValueError when there is none."""
    memory = os.open(f"/proc/{call.tid}/mem", os.O_RDONLY | os.O_CLOEXEC)
    try:
        found = b""
        while len(found) < _PATH_MAX:
            at = address + len(found)
            part = os.pread(memory, _PAGE_BYTES - at % _PAGE_BYTES, at)
            if b"\0" in part:
                return found + part[: part.index(b"\0")]
            found += part
    finally:
        os.close(memory)
    raise ValueError("no path")


def _written(call: InterceptedCall, address: int, data: bytes) -> bool:
    try:
        memory = os.open(f"/proc/{call.tid}/mem", os.O_WRONLY | os.O_CLOEXEC)
        try:
            return os.pwrite(memory, data, address) == len(data)
        finally:
            os.close(memory)
    except OSError:
        return False


def open_as_seen_by(pid: int, directory: int, path: str) -> int:
    """An O_PATH descriptor for what these arguments of the process's openat(2) lead to.  Raises OSError."""
    if not path.startswith("/"):
        start = "cwd" if directory == AT_FDCWD else f"fd/{directory}"
        path = f"{os.readlink(f'/proc/{pid}/{start}')}/{path}"
    root = os.open(f"/proc/{pid}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        return syscalls.open_in_root(root, os.fsencode(path), os.O_PATH | os.O_CLOEXEC)
    finally:
        os.close(root)
