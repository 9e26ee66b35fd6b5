"""The clocks that leases and time namespaces are based on."""

import time
from pathlib import Path
from typing import Final

CLONE_NEWTIME: Final = 0x80
_RUN_TIME_CLOCK: Final = 2


def now() -> float:
    """Seconds on a clock that counts suspended time too."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def cpu_time_ns(pid: int) -> int:
    """The CPU time of all threads of a process; see clock_getcpuclockid(3).  Raises OSError if it has ended."""
    return time.clock_gettime_ns(~pid << 3 | _RUN_TIME_CLOCK)


def uptimes_ns() -> tuple[int, int]:
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC), time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def uptimes_of_ns(pid: int) -> tuple[int, int]:
    """`uptimes_ns` in the time namespace of another process.  Raises OSError."""
    monotonic_ns, boottime_ns = (
        now_ns + theirs_ns - ours_ns
        for now_ns, theirs_ns, ours_ns in zip(uptimes_ns(), _offsets_ns(pid), _offsets_ns("self"), strict=True)
    )
    return monotonic_ns, boottime_ns


def advance_clocks(ahead_ns: tuple[int, int]) -> None:
    """Set the offsets of the children's time namespace.  They begin as those of the caller's (time_namespaces(7))."""
    offsets = zip(("monotonic", "boottime"), _offsets_ns("self"), ahead_ns, strict=True)
    lines = ("{} {} {}\n".format(clock, *divmod(offset_ns + more_ns, 10**9)) for clock, offset_ns, more_ns in offsets)
    Path("/proc/self/timens_offsets").write_bytes("".join(lines).encode())


def _offsets_ns(task: int | str) -> list[int]:
    lines = map(bytes.split, Path(f"/proc/{task}/timens_offsets").read_bytes().splitlines())
    return [int(seconds) * 10**9 + int(nanoseconds) for _, seconds, nanoseconds in lines]
