"""Keeps all ordinary processes of the machine from running for a moment, without their noticing.

A thread with the lowest real-time priority spins on each processor.  Only threads with a higher priority run meanwhile.
Such a thread may come to wait for a lock that a paused process holds, so every pause has a deadline.  Source: sched(7).
"""

import ctypes
import functools
import mmap
import os
import time
from collections.abc import Iterable
from ctypes import byref, c_char, c_int, c_long, c_size_t, c_ulong, c_void_p
from typing import Final

from migrated.inplace import spinner
from migrated.linux.libc import libc, libc_holding_gil
from omprotocol import linux_calls

PRIORITY_TO_RUN: Final = 2
"""The real-time priority that a thread needs to run during a pause."""
_PTHREAD_EXPLICIT_SCHED, _ATTRIBUTE_WORDS = 1, 8
_STACK_BYTES, _CPU_SET_BYTES = 256 << 10, 1024
_POLL_US = 30
_WriteIfPaused = ctypes.PYFUNCTYPE(c_long, c_void_p, ctypes.c_char_p, c_long)


class _SpinnerState(ctypes.Structure):
    """`struct shared` of spinner.c."""

    _fields_ = (
        *((name, c_long) for name in ("running", "is_over", "deadline_ns", "fd", "undo_bytes")),
        ("undo_text", c_char * 16),
    )


class MachinePause:
    """One pause.  The calling thread must have PRIORITY_TO_RUN, and must call `close`, also after an error."""

    def __init__(self) -> None:
        self._state = _SpinnerState()
        self._threads: list[c_ulong] = []
        self._processors = sorted(os.sched_getaffinity(0))

    def begin(self, limit_s: float) -> None:
        """Pause the machine for at most `limit_s`, which includes the wait for the processors.  Raises OSError.

        Keeps the interpreter's lock, so that no other thread is paused while it has that lock.
        """
        code = _code_address() + spinner.SPIN_OFFSET
        for processor in self._processors:
            self._state.deadline_ns = time.monotonic_ns() + int(limit_s * 1e9)
            self._start_spinner(code, processor)
            # Waiting for the first processor keeps two pauses, as of two containers, from each getting half of them.
            if processor in (self._processors[0], self._processors[-1]) and not self._wait_for_spinners():
                return

    def write(self, fd: int, text: bytes, undo_text: bytes) -> None:
        """Write `text` to `fd`, unless the pause has reached its deadline.  Raises OSError.

        If it reaches the deadline later, `undo_text` is written before the other processes go on.
        """
        self._state.fd, self._state.undo_text = fd, undo_text
        self._state.undo_bytes = len(undo_text)
        write_if_paused = _WriteIfPaused(_code_address() + spinner.WRITE_IF_PAUSED_OFFSET)
        if error := write_if_paused(byref(self._state), text, len(text)):
            raise OSError(error, os.strerror(error))

    def close(self) -> None:
        """End the pause, and wait for its threads."""
        self._state.is_over = True
        while self._threads:
            thread = self._threads.pop()
            if self._state.running < len(self._processors):  # a real-time process may keep the thread's processor
                libc.pthread_setaffinity_np(thread, *_cpu_set(self._processors))
            libc.pthread_join(thread, None)

    def _start_spinner(self, code: int, processor: int) -> None:
        thread, attributes, calls = c_ulong(), (c_long * _ATTRIBUTE_WORDS)(), libc_holding_gil
        calls.pthread_attr_init(attributes)
        error = (
            calls.pthread_attr_setstacksize(attributes, c_size_t(_STACK_BYTES))
            or calls.pthread_attr_setaffinity_np(attributes, *_cpu_set([processor]))
            or calls.pthread_attr_setinheritsched(attributes, _PTHREAD_EXPLICIT_SCHED)
            or calls.pthread_attr_setschedpolicy(attributes, os.SCHED_FIFO)
            or calls.pthread_attr_setschedparam(attributes, byref(c_int(PRIORITY_TO_RUN - 1)))
            or calls.pthread_create(byref(thread), attributes, c_void_p(code), byref(self._state))
        )
        calls.pthread_attr_destroy(attributes)
        if error:
            raise OSError(error, f"no thread on processor {processor}: {os.strerror(error)}")
        self._threads.append(thread)

    def _wait_for_spinners(self) -> bool:
        while time.monotonic_ns() < self._state.deadline_ns and not self._state.is_over:
            if self._state.running == len(self._threads):
                return True
            libc_holding_gil.usleep(_POLL_US)
        return False


def _cpu_set(processors: Iterable[int]) -> tuple[c_size_t, bytes]:
    return c_size_t(_CPU_SET_BYTES), sum(1 << one for one in processors).to_bytes(_CPU_SET_BYTES, "little")


@functools.cache
def _code_address() -> int:
    """Map the spinner's code, for the life of this process."""
    with open(linux_calls.memfd_create("spinner"), "wb", buffering=0) as file:
        file.write(spinner.CODE)
        address: int = libc.mmap(
            None, mmap.PAGESIZE, mmap.PROT_READ | mmap.PROT_EXEC, mmap.MAP_PRIVATE, file.fileno(), 0
        )
    if address == -1:
        raise OSError(ctypes.get_errno(), "the code of the spinning threads cannot be mapped")
    return address
