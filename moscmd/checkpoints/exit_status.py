"""How a process has ended that is not our child."""

import contextlib
import fcntl
import struct

from omprotocol.proc_stat import ProcStat

_PIDFD_GET_INFO, _PIDFD_INFO_EXIT = 0xC040FF0B, 1 << 3
_INFO = struct.Struct("Q52xi")
"""`mask` and `exit_code` of struct pidfd_info."""


def wait_status(pid: int, pidfd: int) -> int | None:
    """Call it when the process has ended.  None if its parent has reaped it, and the kernel is older than 6.15."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        fields = ProcStat.read(pid)
        if fields.state in "ZX" and (status := fields.exit_code):  # it shows 0 to a reader without the right
            return status
    with contextlib.suppress(OSError):
        mask, status = _INFO.unpack(fcntl.ioctl(pidfd, _PIDFD_GET_INFO, _INFO.pack(_PIDFD_INFO_EXIT, 0)))
        if mask & _PIDFD_INFO_EXIT:
            return int(status)
    return None
