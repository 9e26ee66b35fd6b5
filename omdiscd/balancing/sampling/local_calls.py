"""Finds how much of a process's system time goes to calls that any node answers itself, such as reading a CPU clock.

The kernel does not account system time by call. So a process that would stay at home for its system time is sampled,
and the number of each call is read from the instructions before it, or from the register that they name. A call that is
not recognised counts as a call home, and so do all calls on a node that does not allow perf_event_open(2).
"""

import contextlib
import logging
import os
import re
from collections import Counter
from collections.abc import Container, Sequence
from typing import Final

from migrated.core.syscall_table import TABLE
from omdiscd.balancing.sampling.call_sites import CallSites, KernelEntry
from omprotocol.bounded_dict import BoundedDict
from omprotocol.proc_stat import ProcStat

log = logging.getLogger(__name__)
_LOCAL_NAMES: Final = {
    "mprotect", "munmap", "brk", "rt_sigaction", "rt_sigprocmask", "sched_yield", "mremap", "madvise", "nanosleep",
    "getpid", "uname", "gettimeofday", "getrusage", "sysinfo", "times", "getuid", "getgid", "geteuid", "getegid",
    "getppid", "gettid", "time", "futex", "sched_getaffinity", "clock_gettime", "clock_getres", "clock_nanosleep",
    "getcpu", "getrandom",
}  # fmt: skip
LOCAL_CALLS: Final = {number: name for number, (name, _) in TABLE.items() if name in _LOCAL_NAMES}
"""Frequent calls that involve no file or socket, whatever their arguments, by their number on x86-64."""
MAX_SAMPLED: Final = 64
MAX_PROGRAMS: Final = 1024
LEAST_SAMPLES: Final = 10
_MAX_THREADS: Final = 4
_MAX_THREADS_READ: Final = 64
_MAX_SITES: Final = 16
_CODE_BYTES: Final = 24
_CALL: Final = re.compile(
    rb".*(?:(?:\xb8|\xc7\xc0)(?P<number>..)\0\0"  # mov $NUMBER, %eax
    rb"|[\x44\x4c]\x89(?P<high>[\xc0\xc8\xd0\xd8\xe0\xe8\xf0\xf8])"  # mov %r8d ... %r15d, %eax
    rb"|(?<![\x44\x4c])\x89(?P<low>[\xd8\xe8]))"  # mov %ebx or %ebp, %eax
    rb".*\x0f\x05",  # syscall
    re.DOTALL,
)


class _Sampled:
    def __init__(self, pid: int) -> None:
        self.local = self.total = 0
        self.threads: list[CallSites] = []
        try:
            for tid in _busiest_threads(pid):
                self.threads.append(CallSites(tid))
        except OSError as error:
            log.debug("balancer.calls_not_sampled", extra={"pid": pid, "why": str(error)})


class LocalCalls:
    """The processes that are being sampled, and the last result for each program."""

    def __init__(self) -> None:
        self._sampled: dict[tuple[int, int], _Sampled] = {}
        self._programs: BoundedDict[str, float] = BoundedDict(MAX_PROGRAMS)

    def share(self, pid: int, start_ticks: int, program: str) -> float:
        """The share of the process's system time that goes to LOCAL_CALLS, 0 to 1. Starts to sample it.

        Until there are enough samples, this is the share of the last run of its program, or else 0.
        """
        if (pid, start_ticks) not in self._sampled and len(self._sampled) < MAX_SAMPLED:
            self._sampled[pid, start_ticks] = _Sampled(pid)
        if (sampled := self._sampled.get((pid, start_ticks))) is not None:
            entries = [entry for thread in sampled.threads for entry in thread.take()]
            sampled.total += len(entries)
            sampled.local += _count_local(pid, entries) if entries else 0
            if sampled.total >= LEAST_SAMPLES:
                self._programs[program] = sampled.local / sampled.total
        return self._programs.get(program, 0.0)

    def keep_only(self, processes: Container[tuple[int, int]]) -> None:
        """Stop sampling all processes but these, given by PID and start time."""
        for process in [one for one in self._sampled if one not in processes]:
            for thread in self._sampled.pop(process).threads:
                thread.close()


def _busiest_threads(pid: int) -> list[int]:
    """The threads with the most system time."""
    ticks: Counter[int] = Counter()
    for name in os.listdir(f"/proc/{pid}/task")[:_MAX_THREADS_READ]:
        with contextlib.suppress(OSError, IndexError):
            ticks[int(name)] = ProcStat.read(f"{pid}/task/{name}").stime
    return [tid for tid, _ in ticks.most_common(_MAX_THREADS)]


def _count_local(pid: int, entries: Sequence[KernelEntry]) -> int:
    found, registers = 0, dict(entries)
    with contextlib.suppress(OSError), open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:  # it has ended
        for site, count in Counter(entry.site for entry in entries if entry.site).most_common(_MAX_SITES):
            if call_number(os.pread(memory.fileno(), _CODE_BYTES, site - _CODE_BYTES), registers[site]) in LOCAL_CALLS:
                found += count
    return found


def call_number(code: bytes, registers: dict[int, int]) -> int | None:
    """The number of the system call with which `code` ends; None if unknown.  A loop keeps it in a register."""
    if (call := _CALL.fullmatch(code)) is None:
        return None
    if call["number"]:
        return int.from_bytes(call["number"], "little")
    source = (call["high"] or call["low"])[0] >> 3 & 7
    return registers[source + 8 if call["high"] else source]
