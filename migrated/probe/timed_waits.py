"""Finds threads in a system call with a timeout, and how much of the timeout is left when they are stopped.

The kernel does not expose the deadline of such a call, so the next kernel would restart it with the full timeout. The
time waited so far is the difference between two readings of the clock of the thread's processor: when the thread last
ran, and now.  Stopping a thread makes it run, so `read_waits` must be called before the stop.  After the stop,
`write_time_left` stores the remaining time in unused stack memory, where the restored copy will find it. The thread
itself is not changed.  The processor's clock leaves out steal time, so the call can end that much later.

Such a timeout therefore pauses during a move, while the clock goes on.  A wait until an absolute time could then end
before another thread's earlier timeout, so it is made relative too.
Source: /proc/PID/sched (se.exec_start), /proc/PID/syscall; the red zone of the System V ABI for x86-64.
"""

import contextlib
import math
import os
import struct
import time
from collections.abc import Iterable, Mapping
from typing import Final, Literal, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.syscall_table import numbers_of
from migrated.linux.procfs import innermost_id, read_stat_line
from migrated.probe.status import SyscallState, read_syscall

Register = Literal["rdi", "rdx", "r10"]
RESTARTED: Final = 219
"""restart_syscall: the number that a call shows after its thread was stopped and continued."""
_MILLISECONDS: Final[dict[int, Register]] = {7: "rdx", 232: "r10", 281: "r10"}
"""poll, epoll_wait, epoll_pwait: the register that holds the timeout in milliseconds."""
_TIMESPECS: Final[dict[int, Register]] = {35: "rdi", 128: "rdx", 202: "r10", 230: "rdx", 441: "r10"}
"""nanosleep, rt_sigtimedwait, futex, clock_nanosleep, epoll_pwait2: the register that points to the timeout."""
_REMAINDERS: Final = dict(zip(numbers_of("nanosleep clock_nanosleep"), ("rsi", "r10"), strict=True))
"""The register that points to where an interrupted sleep stores its remaining time."""
_RESTARTABLE: Final = numbers_of("poll nanosleep futex clock_nanosleep")
_ARGUMENTS: Final = ("rdi", "rsi", "rdx", "r10", "r8", "r9")
_TIMER_ABSTIME, _FUTEX_COMMAND = 1, 0x7F
_NANOSLEEP, _FUTEX, _FUTEX_WAIT_BITSET, _FUTEX_PRIVATE, _ANY_BITS = 230, 202, 9, 128, 0xFFFF_FFFF
_SELECTS: Final = dict(zip(numbers_of("select pselect6 ppoll"), (4, 4, 2), strict=True))
"""The argument that points to the timeout, which the kernel updates itself."""
_TIMESPEC: Final = struct.Struct("=qq")
_BELOW_STACK: Final = 128 + 64  # the red zone, and room for a timespec
_CODE_BYTES: Final = 48
_SECOND: Final = 10**9
_TRIES: Final = 10
_CLOCK_READINGS: Final = 2
_UNREADABLE: Final = (OSError, ValueError, IndexError, struct.error, ProcessGone)
_Clocks = dict[int, int | None]
"""By processor, how far the monotonic clock is ahead of its scheduler clock; None if that cannot be read."""


class Wait(NamedTuple):
    """A thread of `pid` that waits in system call `call`.  In the restored copy, `register` must be set to `value`.

    `own_tid`: the thread's id in its own PID namespace; `tid`: its id in ours.
    `left_ns`: the remaining time to write at address `value`; None if `value` is itself the timeout.
    `place`: the call's arguments, stack pointer and instruction pointer, as in proc_pid_syscall(5).
    `asked_ns`: the full timeout.  `over_ns`: the deadline on the monotonic clock; None if there is none.
    `rsi`: for a wait until an absolute time, the value of that register which makes the call's timeout relative.
    """

    pid: int
    own_tid: int
    call: int
    register: Register
    value: int
    left_ns: int | None
    tid: int
    place: tuple[str, ...]
    asked_ns: int
    over_ns: int | None
    rsi: int | None = None

    @property
    def is_still_waiting(self) -> bool:
        """Whether the stopped thread is still in this same call, so that the memory below its stack is still unused."""
        if self.over_ns is not None and time.monotonic_ns() >= self.over_ns:
            return False
        if read_syscall(f"{self.pid}/task/{self.tid}").registers != self.place:
            return False
        # A wait in a loop has the same registers each time, but perhaps another timeout.
        return (
            self.left_ns is None
            or _time_ns(self.pid, int(self.place[_ARGUMENTS.index(self.register)], 16)) == self.asked_ns
        )

    def from_now(self) -> Wait:
        """A copy with the remaining time brought up to date."""
        return self.as_of(time.monotonic_ns())

    def as_of(self, now_ns: int) -> Wait:
        """A copy with the time that remained when the monotonic clock showed `now_ns`."""
        if self.over_ns is None:
            return self
        left_ns = max(0, self.over_ns - now_ns)
        return self._replace(value=-(-left_ns // 10**6)) if self.left_ns is None else self._replace(left_ns=left_ns)

    def write_time(self) -> None:
        """Write `left_ns`, if any, to address `value` in the process.  Raises OSError."""
        if self.left_ns is not None:
            with open(f"/proc/{self.pid}/mem", "r+b", buffering=0) as memory:
                memory.seek(self.value)
                memory.write(_TIMESPEC.pack(*divmod(self.left_ns, _SECOND)))


def read_waits(pids: Iterable[int]) -> list[Wait]:
    """Find the threads of these processes that wait with a timeout that is to pause.  Never blocks.

    Threads whose state cannot be read are skipped.
    """
    clocks: _Clocks = {}
    found = []
    threads = []
    for pid in pids:
        with contextlib.suppress(OSError, ProcessGone):
            for name in os.listdir(f"/proc/{pid}/task"):
                threads.append((pid, int(name)))
                with contextlib.suppress(*_UNREADABLE):
                    found += _read_undisturbed(pid, int(name), clocks)
    if len(threads) > 1:
        found = _with_later_deadlines(found, threads)
    now_ns = time.monotonic_ns()  # one moment for all, or a delay between two readings could reorder them
    return [wait.as_of(now_ns) for wait in found]


def write_time_left(waits: Iterable[Wait]) -> list[Wait]:
    """Write the remaining times into the stopped processes.  Returns the waits that are still valid."""
    done = []
    for wait in waits:
        with contextlib.suppress(OSError):
            if not wait.is_still_waiting:
                continue  # the call returned before the thread was stopped
            wait.write_time()
            done.append(wait)
    return done


def _with_later_deadlines(relative: list[Wait], threads: list[tuple[int, int]]) -> list[Wait]:
    """Add to the `relative` waits those until an absolute time that could otherwise overtake one of them."""
    first_ns = min((wait.over_ns for wait in relative if wait.over_ns is not None), default=math.inf)
    calls = {wait.tid: wait.call for wait in relative}
    absolute = []
    for pid, tid in threads:
        with contextlib.suppress(*_UNREADABLE):
            state = read_syscall(f"{pid}/task/{tid}")
            if not state.is_in_call:
                continue
            if state.number in _SELECTS and state.arguments[_SELECTS[state.number]]:
                first_ns = 0  # its remaining time is not known
            absolute += _read_deadline(pid, tid, calls.get(tid, state.number), state)
    later = [wait for wait in absolute if wait.over_ns is not None and wait.over_ns > first_ns]
    return list({wait.tid: wait for wait in (*relative, *later)}.values())


def _read_deadline(pid: int, tid: int, call: int, state: SyscallState) -> list[Wait]:
    """The thread's wait until a time of CLOCK_MONOTONIC, if that is what it does, as a relative one."""
    first, second, *_, last = (value & 0xFFFF_FFFF for value in state.arguments)
    if call == _NANOSLEEP and (first, second) == (time.CLOCK_MONOTONIC, _TIMER_ABSTIME):
        rsi = 0
    elif call == _FUTEX and (second & ~_FUTEX_PRIVATE, last) == (_FUTEX_WAIT_BITSET, _ANY_BITS):
        rsi = second & _FUTEX_PRIVATE  # FUTEX_WAIT
    else:
        return []
    register = _TIMESPECS[call]
    if not (address := state.arguments[_ARGUMENTS.index(register)]):
        return []
    until_ns = _time_ns(pid, address)
    over_ns = until_ns - _clock_offset_ns(pid) + _clock_offset_ns(os.getpid())
    left_ns, scratch = max(0, over_ns - time.monotonic_ns()), (state.stack_pointer - _BELOW_STACK) & ~15
    own_tid = innermost_id(f"{pid}/task/{tid}")
    return [Wait(pid, own_tid, call, register, scratch, left_ns, tid, state.registers, until_ns, over_ns, rsi)]


def _clock_offset_ns(pid: int) -> int:
    """How far CLOCK_MONOTONIC is ahead in the time namespace of the process."""
    try:
        _, seconds, rest = _read(f"/proc/{pid}/timens_offsets").split()[:3]
    except FileNotFoundError:  # a kernel without time namespaces
        return 0
    return int(seconds) * _SECOND + int(rest)


def _read_undisturbed(pid: int, tid: int, clocks: _Clocks) -> list[Wait]:
    """Read a thread's wait, and retry if the thread ran meanwhile: it may have overwritten its timeout."""
    path = f"/proc/{pid}/task/{tid}/sched"
    for _ in range(_TRIES):
        slept_at = _ran_at_ns(_read(path))
        found = _read_wait(pid, tid, slept_at, clocks)
        if not found or _ran_at_ns(_read(path)) == slept_at:
            return found
    return []


def _read_wait(pid: int, tid: int, slept_at: int, clocks: _Clocks) -> list[Wait]:
    task = f"{pid}/task/{tid}"
    state = read_syscall(task)
    if not state.is_in_call:
        return []  # it runs, or is in no call
    call = state.number
    if call != RESTARTED and call not in _MILLISECONDS and call not in _TIMESPECS:
        return []
    values: dict[str, int] = dict(zip(_ARGUMENTS, state.arguments, strict=True))
    place = state.registers
    stack, after = state.stack_pointer, state.instruction_pointer
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        if call == RESTARTED:
            call = _original_call(os.pread(memory.fileno(), _CODE_BYTES, after - _CODE_BYTES))
        if call in _MILLISECONDS:
            register = _MILLISECONDS[call]
            time_ns = (values[register] & 0xFFFF_FFFF) * 10**6
            if time_ns >= (1 << 31) * 10**6:  # no timeout, but it must be restarted like the others
                return [
                    Wait(pid, innermost_id(task), call, register, values[register], None, tid, place, time_ns, None)
                ]
        elif call in _TIMESPECS and _needs_time_left(call, values):
            register = _TIMESPECS[call]
            time_ns = _time_ns(pid, values[register])
        elif call in _TIMESPECS and state.number == RESTARTED:  # only the original call number is needed
            return [Wait(pid, innermost_id(task), call, "rdi", values["rdi"], None, tid, place, 0, None)]
        else:
            return []
    over_ns = _began_ns(task, slept_at, clocks) + time_ns
    own_tid = innermost_id(task)
    left_ns = max(0, over_ns - time.monotonic_ns())
    here = tid, place, time_ns, over_ns
    if call in _MILLISECONDS:
        return [Wait(pid, own_tid, call, register, -(-left_ns // 10**6), None, *here)]
    return [Wait(pid, own_tid, call, register, (stack - _BELOW_STACK) & ~15, left_ns, *here)]


def _time_ns(pid: int, address: int) -> int:
    """Read the struct timespec at `address` in the process, as nanoseconds."""
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        seconds, rest = _TIMESPEC.unpack(os.pread(memory.fileno(), _TIMESPEC.size, address))
    return int(seconds * _SECOND + rest)


def innermost_tid(task: str) -> int:
    """The id, in its own PID namespace, of the thread with the /proc directory `task`."""
    return innermost_id(task.removeprefix("/proc/"))


def _needs_time_left(call: int, values: Mapping[str, int]) -> bool:
    """Whether the call has a relative timeout that the kernel does not update itself, as it does for sleep(3)."""
    address = values[_TIMESPECS[call]]
    is_overwritten = call in _REMAINDERS and values[_REMAINDERS[call]] == address
    return bool(address) and not is_overwritten and not _is_absolute(call, values["rsi"])


def _is_absolute(call: int, second: int) -> bool:
    """Whether the timeout is absolute, by the call's `second` argument.  Only futex command 0 is relative."""
    return (call == 230 and bool(second & _TIMER_ABSTIME)) or (call == 202 and bool(second & _FUTEX_COMMAND))


def _original_call(code: bytes) -> int:
    """Recover the number of a restarted call from the machine `code` that ends in its `syscall` instruction.

    Returns RESTARTED unless the code loads a number in _RESTARTABLE into EAX.
    """
    found = {code.rfind(b"\xb8" + struct.pack("=I", call)): call for call in _RESTARTABLE}
    last = max(found)
    return found[last] if last >= 0 and code.endswith(b"\x0f\x05") else RESTARTED


def _began_ns(task: str, slept_at: int, clocks: _Clocks) -> int:
    """When the thread last ran, on the monotonic clock; now if its processor's clock cannot be read."""
    processor = read_stat_line(task).processor
    if processor not in clocks:
        clocks[processor] = _clock_lag_ns(processor)
    lag_ns, now_ns = clocks[processor], time.monotonic_ns()
    return now_ns if lag_ns is None else min(now_ns, slept_at + lag_ns)


def _clock_lag_ns(processor: int) -> int | None:
    """Compare a processor's scheduler clock with the monotonic one.  Only a thread that runs there can read it.

    Any delay between the two readings adds to the difference, so the least of a few is taken.
    """
    allowed = os.sched_getaffinity(0)
    try:
        os.sched_setaffinity(0, {processor})
    except OSError:
        return None
    try:
        readings = (_ran_at_ns(_read("/proc/thread-self/sched")) for _ in range(_CLOCK_READINGS))
        return min(time.monotonic_ns() - reading for reading in readings)
    finally:
        os.sched_setaffinity(0, allowed)


def _ran_at_ns(text: str) -> int:
    milliseconds, _, rest = text.split("se.exec_start")[1].split("\n")[0].rpartition(":")[2].strip().partition(".")
    return int(milliseconds) * 10**6 + int(rest)


def _read(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()
