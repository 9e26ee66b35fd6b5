"""States of memory and System V objects."""

import ctypes
import mmap
import os
import re
import select
import sys
import threading
import time

from job_steps import WAS_PLACED, bar_restore_in_place, fork, is_away, libc, need_home, say, without_local_guest


def workers() -> None:
    """Two children share new memory with their parent, which has pidfds of them.  Each has an epoll set of its own."""

    def work() -> None:
        with select.epoll() as waiting:
            waiting.register(turn, select.EPOLLIN)
            os.write(done, b"x")
            waiting.poll()
        memory[mmap.PAGESIZE + os.read(turn, 1)[0]] = memory[0]

    without_local_guest()
    memory, (turn, give_turn), (wait, done) = mmap.mmap(-1, 2 * mmap.PAGESIZE), os.pipe(), os.pipe()
    memory[:2] = b"ab"
    children = [fork("worker", work) for _ in range(2)]
    pidfds = [os.pidfd_open(child) for child in children]
    os.read(wait, 1), os.read(wait, 1)
    need_home()
    memory[0] = memory[1]
    os.write(give_turn, bytes([0, 1]))
    say([os.waitid(os.P_PIDFD, fd, os.WEXITED).si_status for fd in pidfds], memory[mmap.PAGESIZE :][:2])


def system_v() -> None:
    without_local_guest()
    queue = libc.msgget(0, 0o600)
    need_home()
    say(libc.msgctl(queue, 0, None))


def moved_vdso() -> None:
    """It is moved back before the C library can miss it."""

    def move(origin: int, target: int) -> None:
        for start, end in parts:
            arguments = origin + start, end - start, end - start, 3, target + start  # MREMAP_MAYMOVE | MREMAP_FIXED
            assert libc.syscall(25, *map(ctypes.c_long, arguments)) != -1

    with open("/proc/self/maps") as maps:
        found = [[int(edge, 16) for edge in line.split()[0].split("-")] for line in maps if re.search(r"\[v[vd]", line)]
    first = found[0][0]
    parts = [(start - first, end - first) for start, end in found]
    move(first, 1 << 40)
    libc.inotify_init()
    move(1 << 40, first)
    say("away" if is_away() else "home")
    say(time.time() > 0)


def shared_otherwise() -> None:
    """Parent and child have shared memory from the start.  The child replaces its own, at the same address."""
    address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(SHARED)))
    SHARED[0] = 1

    def work() -> None:
        libc.mmap(address, mmap.PAGESIZE, 3, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS | 0x10, -1, 0)  # MAP_FIXED
        SHARED[0] = 2
        need_home()
        say("child", SHARED[0])

    os.waitpid(fork("child", work), 0)
    say("parent", SHARED[0])


def large_memfd() -> None:
    os.ftruncate(fd := os.memfd_create("large"), 20 << 20)
    with mmap.mmap(fd, 0) as memory:
        memory[:] = b"x" * len(memory)
        need_home()
        memory[0] = 0
        say(os.pread(fd, 2, 0), memory[-1])


def protection_key() -> None:
    """The key is from before the move.  A local guest lacks it, so the call must wait for a restore in place."""
    threading.Timer(2, os.chmod, [bar_restore_in_place(), 0o700]).start()
    page = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(memory := mmap.mmap(-1, 1, mmap.MAP_PRIVATE))))
    key = libc.pkey_alloc(0, 0) if WAS_PLACED else KEY
    say(libc.pkey_mprotect(page, mmap.PAGESIZE, mmap.PROT_READ, key), memory[0])
    need_home()


if sys.argv[1] == "protection_key" and not WAS_PLACED:
    KEY = libc.pkey_alloc(0, 0)
if sys.argv[1] == "shared_otherwise":
    SHARED = mmap.mmap(-1, mmap.PAGESIZE)
