"""Processes close to their resource limits, which leave little room for the work of a move."""

import ctypes
import mmap
import os
import resource
from pathlib import Path

from steps import equal, main, row, step, turns

LIMIT = 32
calls = ctypes.CDLL(None)


def holds(numbers: range) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (LIMIT, LIMIT))
    null = os.open("/dev/null", os.O_RDONLY)
    for number in numbers:
        os.dup2(null, number)
    for _ in turns():
        equal([os.read(number, 1) for number in numbers], [b""] * len(numbers))


@row("it has the highest descriptors that it may have")
def highest_descriptors() -> None:
    holds(range(LIMIT - 12, LIMIT))


@row("the process is four descriptors short of RLIMIT_NOFILE")
def nearly_all_descriptors() -> None:
    holds(range(4, LIMIT - 4))


@row("it opens some hundred descriptors while away")
def many_opened_away() -> None:
    kept: list[int] = []
    for _ in turns():
        equal({os.read(fd, 1) for fd in kept} - {b"\0"}, set())
        kept = kept or [os.open("/dev/zero", os.O_RDONLY) for _ in range(500)]


@row("it has more data than RLIMIT_DATA allows by now")
def data() -> None:
    resource.setrlimit(resource.RLIMIT_DATA, (1 << 20, 1 << 20))
    for _ in turns():
        equal(resource.getrlimit(resource.RLIMIT_DATA), (1 << 20, 1 << 20))


@row("it has renounced memory that is writable and executable (PR_SET_MDWE), and goes on")
def no_writable_code() -> None:
    set_mdwe, refuse_exec_gain = 65, 1
    calls.prctl(set_mdwe, refuse_exec_gain, 0, 0, 0)
    for _ in turns():
        pass


@row("guard regions (MADV_GUARD_INSTALL), as glibc 2.42 has them for threads, come and go")
def guard_regions() -> None:
    install, remove, page = 102, 103, mmap.PAGESIZE
    memory = mmap.mmap(-1, 8 << 20, flags=mmap.MAP_PRIVATE)
    start = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    _, sink = os.pipe()

    def advise(number: int, advice: int) -> bool:
        return bool(calls.madvise(ctypes.c_void_p(start + number * page), page, advice) == 0)

    has_guards = advise(1, install)  # since Linux 6.13
    for turn in turns():
        guarded = [number for number in range(9) if calls.write(sink, ctypes.c_void_p(start + number * page), 1) < 0]
        equal(guarded, [turn] if has_guards else [], "guarded pages")
        equal([memory[number * page] for number in range(1, turn)], list(range(1, turn)))
        advise(turn, remove)
        memory[turn * page] = turn
        advise(turn + 1, install)


@row("eventfds that have counted beyond 32 bits")
def large_counts() -> None:
    count, counters = 1 << 63 | 5, []
    while True:
        counters.append(os.eventfd(0, os.EFD_NONBLOCK))
        for fd in counters:
            os.eventfd_write(fd, count)
        if not step():
            return
        equal({os.eventfd_read(fd) for fd in counters}, {count})


@row("oom_score_adj and coredump_filter, set at every place")
def last_wishes() -> None:
    score, core = Path("/proc/self/oom_score_adj"), Path("/proc/self/coredump_filter")
    score.write_text("100")
    core.write_text("1")
    for turn in turns():
        equal((int(score.read_text()), int(core.read_text(), 16)), (100 * turn, turn))
        score.write_text(str(100 * turn + 100))
        core.write_text(str(turn + 1))


@row("the process creates an io_uring while away")
def ring_made_away() -> None:
    io_uring_setup = 425
    for turn in turns():
        if turn == 1:
            calls.syscall(io_uring_setup, 8, ctypes.create_string_buffer(120))


@row("the process has a POSIX message queue open")
def message_queue() -> None:
    name = b"/conformance-%d" % os.getpid()
    queue = calls.mq_open(name, os.O_RDWR | os.O_CREAT, 0o600, None)
    calls.mq_unlink(name)
    for _ in turns():
        equal(calls.mq_send(queue, b"x", 1, 0), 0)


if __name__ == "__main__":
    main()
