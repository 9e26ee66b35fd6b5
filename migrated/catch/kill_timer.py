"""A timer with which the kernel kills this process, even if it is stopped or hangs in a system call."""

import ctypes
import os
import signal
import struct
import time

from migrated.core.x86 import Call
from migrated.linux.libc import libc


class KillTimer:
    """Sends SIGKILL unless it is set again in time.  It starts disarmed.  The constructor raises OSError."""

    def __init__(self) -> None:
        timer = ctypes.c_int()
        event = struct.pack("=Qii48x", 0, signal.SIGKILL, 0)  # struct sigevent with SIGEV_SIGNAL
        if libc.syscall(Call.TIMER_CREATE, time.CLOCK_MONOTONIC, event, ctypes.byref(timer)) < 0:
            raise OSError(ctypes.get_errno(), f"timer_create: {os.strerror(ctypes.get_errno())}")
        self._timer = timer.value

    def set(self, after_s: float) -> None:
        """Replace the time that is left; 0 disarms the timer."""
        times = struct.pack("=4q", 0, 0, *divmod(int(after_s * 1e9), 10**9))
        libc.syscall(Call.TIMER_SETTIME, self._timer, 0, times, None)
