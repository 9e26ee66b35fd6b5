"""Threads that wait for a time, and how much of it is left when they are stopped for a move.

The kernel keeps to itself when such a call ends, so the next kernel would begin with all of its time again.  How long a
thread has waited is the difference between two readings of its processor's clock: when it last ran, and now.  So this
must be read while it still waits (`read_waits`): whatever stops it makes it run.  Once it is stopped, `put_down` writes
the time left where the copy shall find it, in stack memory that is nobody's.  The thread itself is not changed.
Source: /proc/PID/sched (se.exec_start), /proc/PID/syscall; the red zone of the System V ABI for x86-64.
"""

from __future__ import annotations

import contextlib
import os
import struct
import time
from collections.abc import Iterable, Mapping
from typing import Final, Literal, NamedTuple

from migrated.linux.procfs import innermost_id, read_stat_line
from migrated.probe.status import ProcessVanished, read_syscall

Register = Literal["rdi", "rdx", "r10"]
RESTARTED: Final = 219
"""restart_syscall: what a call is called after its thread was stopped and went on."""
_MILLISECONDS: Final[dict[int, Register]] = {7: "rdx", 232: "r10", 281: "r10"}
"""poll, epoll_wait, epoll_pwait: the argument is the time."""
_TIMESPECS: Final[dict[int, Register]] = {35: "rdi", 128: "rdx", 202: "r10", 230: "rdx", 441: "r10"}
"""nanosleep, rt_sigtimedwait, futex, clock_nanosleep, epoll_pwait2: it points to the time."""
_RESTS: Final = {35: "rsi", 230: "r10"}
"""Where a sleep that is interrupted leaves the rest of its time."""
_GO_ON: Final = (7, 35, 202, 230)
_ARGUMENTS: Final = ("rdi", "rsi", "rdx", "r10", "r8", "r9")
_TIMER_ABSTIME, _FUTEX_COMMAND = 1, 0x7F
_TIMESPEC: Final = struct.Struct("=qq")
_BELOW_STACK: Final = 128 + 64  # the red zone, and room for one
_CODE_BYTES: Final = 48
_SECOND: Final = 10**9
_TRIES: Final = 10
_PROCESSOR: Final = 36  # field 39 of proc_pid_stat(5), counted from the state


class Wait(NamedTuple):
    """A thread of `pid` in call number `call`: `register` of its copy must be `value`.

    `own_tid` is how it counts itself; `left_ns` is written at `value`, None when the value itself is the time.
    `tid`, `place`: the thread here, and the arguments of the call, its stack pointer and the instruction after it, as
    proc_pid_syscall(5) has them; `asked_ns`: for how long it was to wait at most; `over_ns`: when that is over
    (monotonic), None for never.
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

    @property
    def lasts(self) -> bool:
        """Whether the thread, which is stopped, is still in this very call: what lies below its stack was free then."""
        if self.over_ns is not None and time.monotonic_ns() >= self.over_ns:
            return False
        if read_syscall(f"{self.pid}/task/{self.tid}").registers != self.place:
            return False
        # Whoever waits for something in a loop does it at the same place each time, but perhaps not for as long.
        return (
            self.left_ns is None
            or _time_ns(self.pid, int(self.place[_ARGUMENTS.index(self.register)], 16)) == self.asked_ns
        )

    def from_now(self) -> Wait:
        """The same with the time that is left by now."""
        if self.over_ns is None:
            return self
        left_ns = max(0, self.over_ns - time.monotonic_ns())
        return self._replace(value=-(-left_ns // 10**6)) if self.left_ns is None else self._replace(left_ns=left_ns)

    def write_time(self) -> None:
        """Put `left_ns`, if any, in its place.  Raises OSError."""
        if self.left_ns is not None:
            with open(f"/proc/{self.pid}/mem", "r+b", buffering=0) as memory:
                memory.seek(self.value)
                memory.write(_TIMESPEC.pack(*divmod(self.left_ns, _SECOND)))


def read_waits(pids: Iterable[int]) -> list[Wait]:
    """The threads of these processes that wait for a relative time; who cannot be read is left out.  Never blocks."""
    clocks: dict[int, int | None] = {}
    found = []
    for pid in pids:
        with contextlib.suppress(OSError, ProcessVanished):
            for name in os.listdir(f"/proc/{pid}/task"):
                with contextlib.suppress(OSError, ValueError, IndexError, struct.error):
                    found += _read_undisturbed(pid, int(name), clocks)
    return found


def put_down(waits: Iterable[Wait]) -> list[Wait]:
    """Write the times left into the stopped processes; returns the waits whose copies can use them."""
    done = []
    for wait in waits:
        with contextlib.suppress(OSError):
            if not wait.lasts:
                continue  # it went on before it was stopped
            wait.write_time()
            done.append(wait)
    return done


def _read_undisturbed(pid: int, tid: int, clocks: dict[int, int | None]) -> list[Wait]:
    """A thread that runs in the middle of the reading leaves something else where its time was."""
    path = f"/proc/{pid}/task/{tid}/sched"
    for _ in range(_TRIES):
        slept_at = _ran_at_ns(_read(path))
        found = _read_wait(pid, tid, slept_at, clocks)
        if not found or _ran_at_ns(_read(path)) == slept_at:
            return found
    return []


def _read_wait(pid: int, tid: int, slept_at: int, clocks: dict[int, int | None]) -> list[Wait]:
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
            call = _called_by(os.pread(memory.fileno(), _CODE_BYTES, after - _CODE_BYTES))
        if call in _MILLISECONDS:
            register = _MILLISECONDS[call]
            time_ns = (values[register] & 0xFFFF_FFFF) * 10**6
            if time_ns >= (1 << 31) * 10**6:  # for ever, but to be begun again like the others
                return [
                    Wait(pid, innermost_id(task), call, register, values[register], None, tid, place, time_ns, None)
                ]
        elif call in _TIMESPECS and _needs_time_left(call, values):
            register = _TIMESPECS[call]
            time_ns = _time_ns(pid, values[register])
        elif call in _TIMESPECS and state.number == RESTARTED:  # only its number is needed
            return [Wait(pid, innermost_id(task), call, "rdi", values["rdi"], None, tid, place, 0, None)]
        else:
            return []
    waited_ns = _waited_ns(task, slept_at, clocks)
    own_tid = innermost_id(task)
    left_ns = min(max(0, time_ns - waited_ns), time_ns)
    here = tid, place, time_ns, time.monotonic_ns() + left_ns
    if call in _MILLISECONDS:
        return [Wait(pid, own_tid, call, register, -(-left_ns // 10**6), None, *here)]
    return [Wait(pid, own_tid, call, register, (stack - _BELOW_STACK) & ~15, left_ns, *here)]


def _time_ns(pid: int, address: int) -> int:
    """The struct timespec there."""
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        seconds, rest = _TIMESPEC.unpack(os.pread(memory.fileno(), _TIMESPEC.size, address))
    return int(seconds * _SECOND + rest)


def own_number(task: str) -> int:
    """A thread id as the thread itself knows it."""
    return innermost_id(task.removeprefix("/proc/"))


def _needs_time_left(call: int, values: Mapping[str, int]) -> bool:
    """Not without a relative time, nor when the kernel writes the rest over that itself, as for sleep(3)."""
    address = values[_TIMESPECS[call]]
    is_overwritten = call in _RESTS and values[_RESTS[call]] == address
    return bool(address) and not is_overwritten and not _is_absolute(call, values["rsi"])


def _is_absolute(call: int, second: int) -> bool:
    """`second`: the second argument.  Of the futex calls only a plain wait (command 0) has a relative time."""
    return (call == 230 and bool(second & _TIMER_ABSTIME)) or (call == 202 and bool(second & _FUTEX_COMMAND))


def _called_by(code: bytes) -> int:
    """The call for which `code`, which ends with its `syscall`, loads EAX; RESTARTED when that is none of _GO_ON."""
    found = {code.rfind(b"\xb8" + struct.pack("=I", call)): call for call in _GO_ON}
    last = max(found)
    return found[last] if last >= 0 and code.endswith(b"\x0f\x05") else RESTARTED


def _waited_ns(task: str, slept_at: int, clocks: dict[int, int | None]) -> int:
    """Since the thread last ran; 0 when its processor's clock cannot be read."""
    processor = int(read_stat_line(task)[1][_PROCESSOR])
    if processor not in clocks:
        clocks[processor] = _clock_ns(processor)
    now = clocks[processor]
    return max(0, now - slept_at) if now is not None else 0


def _clock_ns(processor: int) -> int | None:
    """Each processor has a clock of its own, which only a thread that runs there can read."""
    allowed = os.sched_getaffinity(0)
    try:
        os.sched_setaffinity(0, {processor})
    except OSError:
        return None
    try:
        return _ran_at_ns(_read("/proc/thread-self/sched"))
    finally:
        os.sched_setaffinity(0, allowed)


def _ran_at_ns(text: str) -> int:
    milliseconds, _, rest = text.split("se.exec_start")[1].split("\n")[0].rpartition(":")[2].strip().partition(".")
    return int(milliseconds) * 10**6 + int(rest)


def _read(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()
