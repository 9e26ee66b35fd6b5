"""The job of bench/sizes.py: `python3 sizes_job.py KIND COUNT`, in an empty directory.

It prints "ready".  The first line of its input has it make COUNT things of the KIND.  After that and
each further line it checks all of them, and prints "ok".
"""

import ctypes
import mmap
import os
import resource
import signal
import socket
import sys
import threading
from collections.abc import Callable

Check = Callable[[], bool]
_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_void_p
_libc.mmap.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long


def _map(protection: int, flags: int, fd: int = -1) -> int:
    """Unlike the module mmap, this keeps no descriptor."""
    address: int = _libc.mmap(None, mmap.PAGESIZE, protection, flags, fd, 0)
    if address == ctypes.c_void_p(-1).value:
        raise OSError(ctypes.get_errno(), "mmap has failed")
    return address


def thread(_: int) -> Check:
    """It sleeps.  To check it takes a call that names it, as when a garbage collector stops it."""
    (one := threading.Thread(target=threading.Event().wait, daemon=True)).start()
    return lambda: os.sched_getscheduler(one.native_id or 0) == os.SCHED_OTHER and one.is_alive()


def file(number: int) -> Check:
    """A descriptor of a file of its own."""
    fd = os.open(str(number), os.O_RDWR)
    return lambda: os.pread(fd, 16, 0) == b"%d" % number


def _passes(reading: int, writing: int) -> Check:
    return lambda: os.write(writing, b"x") == len(os.read(reading, 2))


def pipe(_: int) -> Check:
    """Both ends of a pipe."""
    return _passes(*os.pipe())


def socket_pair(_: int) -> Check:
    """Both ends of a stream."""
    return _passes(*(end.detach() for end in socket.socketpair()))


def mapping(number: int) -> Check:
    """A page of memory.  Every other one is executable, so that the kernel cannot merge them."""
    protection = mmap.PROT_READ | mmap.PROT_WRITE | (mmap.PROT_EXEC if number % 2 else 0)
    word = ctypes.c_int.from_address(_map(protection, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))
    word.value = number
    return lambda: word.value == number


def mapped_file(number: int) -> Check:
    """A file that is mapped shared and read-only, as by numpy.load(mmap_mode="r")."""
    with open(str(number), "rb", buffering=0) as opened:
        address = _map(mmap.PROT_READ, mmap.MAP_SHARED, opened.fileno())
    return lambda: ctypes.string_at(address) == b"%d" % number


def child(_: int) -> Check:
    """It sleeps, and ends with the job."""
    if not (pid := os.fork()):
        _libc.prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG
        signal.pause()
    return lambda: os.waitpid(pid, os.WNOHANG) == (0, 0)


KINDS = {make.__name__: make for make in (thread, file, pipe, socket_pair, mapping, mapped_file, child)}


def main() -> None:
    """Obey standard input."""
    make, count = KINDS[sys.argv[1]], int(sys.argv[2])
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 2 * count + 1024), most))
    threading.stack_size(1 << 16)
    for number in range(count if make in (file, mapped_file) else 0):
        with open(str(number), "w") as created:
            created.write(str(number))
    print("ready", flush=True)
    checks: list[Check] = []
    for _ in sys.stdin:
        checks = checks or [make(number) for number in range(count)]
        print("ok" if all(check() for check in checks) else "wrong", flush=True)


if __name__ == "__main__":
    main()
