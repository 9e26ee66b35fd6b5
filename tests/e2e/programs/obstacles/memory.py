"""States of memory and System V objects."""

import ctypes
import fcntl
import mmap
import os
import re
import resource
import select
import socket
import sys
import threading
import time
import zlib

from job_steps import WAS_PLACED, bar_restore_in_place, fork, libc, need_home, say, start_orphan


def workers() -> None:
    """Two children share new memory with their parent, which has pidfds of them.  Each has an epoll set of its own."""

    def work() -> None:
        with select.epoll() as waiting:
            waiting.register(turn, select.EPOLLIN)
            os.write(done, b"x")
            waiting.poll()
        memory[mmap.PAGESIZE + os.read(turn, 1)[0]] = memory[0]

    start_orphan()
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
    start_orphan()
    queue = libc.msgget(0, 0o600)
    need_home()
    say(libc.msgctl(queue, 0, None))


def system_call(number: int, *arguments: int) -> int:
    libc.syscall.restype = ctypes.c_long
    result = libc.syscall(number, *map(ctypes.c_long, arguments))
    assert result != -1, os.strerror(ctypes.get_errno())
    return result


def read_unbuffered(path: str) -> str:
    """A buffered file reads the clock for its lock, which takes the vdso."""
    with open(path, "rb", buffering=0) as file:
        return file.readall().decode()


def need_home_without_vdso() -> None:
    libc.inotify_init()
    say("away" if "Seccomp:\t2" in read_unbuffered("/proc/self/status") else "home")


def vdso_parts() -> dict[str, tuple[int, int]]:
    """Address and size of the vdso and its data, by name."""
    found = re.findall(r"(\w+)-(\w+) .*\[(v[vd].*)]", read_unbuffered("/proc/self/maps"))
    return {name: (int(start, 16), int(end, 16) - int(start, 16)) for start, end, name in found}


def move_vdso_to(places: dict[str, tuple[int, int]]) -> None:
    for name, (start, size) in vdso_parts().items():
        system_call(25, start, size, size, 3, places[name][0])  # mremap with MREMAP_MAYMOVE | MREMAP_FIXED


def moved_vdso() -> None:
    """Its parts are far from each other.  They are moved back before the C library can miss them."""
    start_orphan()
    before = vdso_parts()
    apart = {name: (number << 40, size) for number, (name, (_, size)) in enumerate(before.items(), 1)}
    move_vdso_to(apart)
    need_home_without_vdso()
    say(vdso_parts() == apart)
    move_vdso_to(before)
    say(time.time() > 0)


def unmap_vdso() -> None:
    for start, size in vdso_parts().values():
        system_call(11, start, size)


def unmapped_vdso() -> None:
    start_orphan()
    unmap_vdso()
    need_home_without_vdso()
    say(vdso_parts())
    os._exit(0)


def vdso_after_exec() -> None:
    """The process has left without a vdso, and gets one with its next program."""
    unmap_vdso(), say("ready"), os.read(0, 1)
    program = "import time; from job_steps import *; start_orphan(); need_home(); print(time.time() > 0)"
    os.chdir(os.path.dirname(__file__))
    os.execv(sys.executable, [sys.executable, "-SBc", program])


def at_deputys_address() -> None:
    """The deputy of a child that is forked away has the same address."""

    def check() -> None:
        os.read(turn, 1)
        say(ctypes.string_at(start, size) == b"x" * size)

    start_orphan()
    start, size, (turn, give_turn) = 0x7FFB_FF77_0000, 1 << 17, os.pipe()
    ctypes.memset(system_call(9, start, size, 3, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | 0x10, -1, 0), ord("x"), size)
    child = fork("child", check)
    need_home()
    os.write(give_turn, b"xx")
    check()
    os.waitpid(child, 0)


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
    """It is larger than a message may be, and sealed."""
    start_orphan()
    fd = os.memfd_create("large", os.MFD_ALLOW_SEALING)
    for number in range(260):
        os.pwrite(fd, bytes([number % 251]) * (1 << 20), number << 20)
    fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_GROW)
    with mmap.mmap(fd, 0) as memory:
        need_home()
        memory[0] = 7
        say(os.pread(fd, 2, 0), zlib.crc32(memory), fcntl.fcntl(fd, fcntl.F_GET_SEALS), os.readlink(f"/dev/fd/{fd}"))


def large_queues() -> None:
    start_orphan()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    pairs, sent_bytes = [], 0
    while sent_bytes < 140 << 20:
        pairs.append(pair := socket.socketpair())
        pair[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8 << 20)
        sent_bytes += pair[0].send(bytes(16 << 20), socket.MSG_DONTWAIT)
    need_home()
    say(sum(len(reader.recv(16 << 20, socket.MSG_DONTWAIT)) for _, reader in pairs) == sent_bytes)


def protection_key() -> None:
    """The key is from before the move.  The call must wait until the job can come home."""
    threading.Timer(2, os.chmod, [bar_restore_in_place(), 0o700]).start()
    page = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(memory := mmap.mmap(-1, 1, mmap.MAP_PRIVATE))))
    key = libc.pkey_alloc(0, 0) if WAS_PLACED else KEY
    say(libc.pkey_mprotect(page, mmap.PAGESIZE, mmap.PROT_READ, key), memory[0])
    need_home()


if sys.argv[1] == "protection_key" and not WAS_PLACED:
    KEY = libc.pkey_alloc(0, 0)
if sys.argv[1] == "vdso_after_exec":
    vdso_after_exec()
if sys.argv[1] == "shared_otherwise":
    SHARED = mmap.mmap(-1, mmap.PAGESIZE)
