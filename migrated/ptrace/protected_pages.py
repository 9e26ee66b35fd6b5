"""Access through /proc/PID/mem to pages whose protection forbids it, such as a write to code.

With CONFIG_PROC_MEM_FORCE_PTRACE, the default since Linux 7.1, only the thread that traces the process has that access.
Any other gets EIO, as for an address where nothing is mapped.  The process need not be stopped.
Source: proc_mem_foll_force in fs/proc/base.c.
"""

import asyncio
import contextlib
import errno
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import status_field
from migrated.probe.maps import read_layout
from migrated.ptrace.tracee import CALL_TIMEOUT_S, ptrace_request

WriteMemory = Callable[[int, int, bytes], None]
"""Takes a PID, an address and the data."""
_SEIZE: Final = 0x4206
_POLL_S: Final = 0.0001


def as_tracer[Result](pid: int, access: Callable[[], Result]) -> Result:
    """Call `access` as the tracer of a process that has none, or that the calling thread traces.  Raises OSError.

    PTRACE_DETACH needs a stop, which a frozen process does not reach, and which interrupts a system call.  So a new
    thread attaches, and detaches by ending.
    """
    if _tracer_of(pid) == threading.get_native_id():
        return access()
    with ThreadPoolExecutor(1) as thread:
        tracer = thread.submit(threading.get_native_id).result()
        try:
            thread.submit(ptrace_request, _SEIZE, pid).result()
        except ProcessGone:
            raise ProcessLookupError("the process is gone") from None
        accessed = thread.submit(access)
    deadline = time.monotonic() + CALL_TIMEOUT_S
    while _tracer_of(pid) == tracer:  # Python does not wait for the kernel's part of a thread's exit
        if time.monotonic() > deadline:
            raise TimeoutError(f"thread {tracer} did not detach from process {pid}")
        time.sleep(_POLL_S)
    return accessed.result()


class TracingThread:
    """The thread that creates this object, as the tracer for other threads.  They reach it through its event loop."""

    def __init__(self) -> None:
        self._thread = threading.current_thread()
        self._loop: asyncio.AbstractEventLoop | None = None
        with contextlib.suppress(RuntimeError):  # it runs none
            self._loop = asyncio.get_running_loop()

    def run[Result](self, pid: int, access: Callable[[], Result]) -> Result:
        """Have it call `as_tracer`, and wait for the result."""
        if self._loop is None or threading.current_thread() is self._thread:
            return as_tracer(pid, access)
        result: Future[Result] = Future()

        def fill() -> None:
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(as_tracer(pid, access))
                except Exception as error:
                    result.set_exception(error)

        self._loop.call_soon_threadsafe(fill)
        try:
            return result.result(CALL_TIMEOUT_S)
        except TimeoutError:
            if result.cancel():
                raise TimeoutError(f"the tracer of process {pid} is busy") from None
            return result.result()  # it is using the caller's buffer


def write_protected(pid: int, address: int, data: bytes) -> None:
    """Write to private memory, whatever its protection, of a process that no other thread traces.  Raises OSError."""
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        write = partial(_write_all, memory.fileno(), address, data)
        try:
            write()
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            as_tracer(pid, write)


def check_tracer_access(helper: int) -> None:
    """Raise OSError if not even a tracer has access.  Rewrites one byte of the untraced `helper` with its own value."""
    address = next(one.start for one in read_layout(helper) if one.flags == "r-xp")
    try:
        with open(f"/proc/{helper}/mem", "rb", buffering=0) as memory:
            write_protected(helper, address, os.pread(memory.fileno(), 1, address))
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        raise OSError(
            "the kernel forbids writes to protected pages; boot with proc_mem.force_override=ptrace"
        ) from None


def _write_all(memory: int, address: int, data: bytes) -> None:
    while data:
        if not (count := os.pwrite(memory, data, address)):
            raise ProcessLookupError("the process is gone")
        address, data = address + count, data[count:]


def _tracer_of(pid: int) -> int:
    return int(status_field(pid, "TracerPid"))
