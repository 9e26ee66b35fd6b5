"""Evaluates each line of its input and prints the result, or the errno.  The names below are there for those lines."""

import ctypes
import errno
import mmap
import os
import select  # noqa: F401
import signal
import socket  # noqa: F401
import struct
import subprocess
import sys
import time

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_long


def checked(result: int) -> int:
    if result == -1:
        raise OSError(ctypes.get_errno(), "")
    return result


def mapped(path: str, *, writable: bool = True) -> mmap.mmap:
    fd = os.open(path, os.O_RDWR | os.O_CREAT if writable else os.O_RDONLY)
    if not os.fstat(fd).st_size:
        os.ftruncate(fd, mmap.PAGESIZE)
    memory = mmap.mmap(fd, 0, access=mmap.ACCESS_WRITE if writable else mmap.ACCESS_READ)
    os.close(fd)
    return memory


def tick_soon() -> None:
    """A signal arrives during the next move; its handler has no SA_RESTART."""
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.05, 0.02)


def ring() -> bool:
    io_uring_setup = 425
    return checked(libc.syscall(io_uring_setup, 8, ctypes.create_string_buffer(120))) > 0


def write_32_bit(path: str) -> None:
    """A program that prints "32", reads one byte, and ends with status 7."""
    base, headers = 0x08048000, 116

    def call(number: int, first: int, second: int = 0, third: int = 0) -> bytes:
        return struct.pack("<BIBIBIBI", 0xB8, number, 0xBB, first, 0xB9, second, 0xBA, third) + b"\xcd\x80"

    text = base + headers
    code = b"32\n" + call(4, 1, text, 3) + call(3, 0, text, 1) + call(1, 7)
    size = headers + len(code)
    elf = b"\x7fELF\x01\x01\x01".ljust(16, b"\0") + struct.pack(
        "<HHIIIII6H", 2, 3, 1, text + 3, 52, 0, 0, 52, 32, 2, 0, 0, 0
    )
    stack = struct.pack("<8I", 0x6474E551, 0, 0, 0, 0, 0, 6, 16)  # PT_GNU_STACK
    with open(path, "wb") as file:
        file.write(elf + struct.pack("<8I", 1, 0, base, base, size, size, 7, 0x1000) + stack + code)
    os.chmod(path, 0o755)


def shell(script: str) -> str:
    done = subprocess.run(
        ["sh", "-c", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    return " ".join([*done.stdout.split(), f"({done.returncode})"])


def failed_execs(times: int) -> int:
    """How often execve(2) fails under frequent signals whose handler has no SA_RESTART."""
    failed = 0
    for _ in range(times):
        if not (child := os.fork()):
            signal.signal(signal.SIGWINCH, lambda *_: None)  # ignored again after the exec
            timer = ctypes.c_int()
            event = struct.pack("Qii48x", 0, signal.SIGWINCH, 0)
            checked(libc.syscall(222, 1, event, ctypes.byref(timer)))  # timer_create
            checked(libc.syscall(223, timer, 0, struct.pack("4q", 0, 100_000, 0, 100_000), None))  # timer_settime
            try:
                os.execv("/bin/true", ["true"])
            finally:
                os._exit(1)
        failed += os.waitpid(child, 0)[1] != 0
    return failed


def bar_restore_in_place() -> None:
    """See `barring` in fault_lab.py."""
    os.chdir("/tmp/barred")
    open("/tmp/bar", "w").close()
    while os.access(".", os.X_OK):
        time.sleep(0.02)


print("ready", flush=True)
for line in iter(sys.stdin.readline, ""):
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(errno.errorcode[error.errno or 0], flush=True)
signal.setitimer(signal.ITIMER_REAL, 0)
