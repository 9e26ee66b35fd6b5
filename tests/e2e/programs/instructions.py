"""Runs the machine code in the file argv[1] on request.  A test makes it valid or invalid while the process moves."""

import ctypes
import os
import select
import signal
import subprocess
import sys
import threading

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long]
fd = os.open(sys.argv[1], os.O_RDONLY)
code = ctypes.CFUNCTYPE(ctypes.c_int)(libc.mmap(None, 4096, 5, 2, fd, 0))  # readable, executable, private
os.close(fd)


def in_thread() -> int:
    results = []
    thread = threading.Thread(target=lambda: results.append(code()))
    thread.start()
    thread.join()
    return results[0]


def in_child() -> int:
    if not (child := os.fork()):
        os._exit(code())
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def wait_through_ignored_signal() -> int:
    threading.Timer(0.05, signal.pthread_kill, (threading.get_ident(), signal.SIGWINCH)).start()
    with select.epoll() as nothing:
        return libc.epoll_wait(nothing.fileno(), ctypes.create_string_buffer(12), 1, 200)


def be_traced() -> int:
    if not (child := os.fork()):
        os._exit(-libc.ptrace(0, 0, 0, 0))
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


COMMANDS = {
    "run": code,
    "thread": in_thread,
    "child": in_child,
    "ignored": wait_through_ignored_signal,
    "traced": be_traced,
    "ping": lambda: "pong",
}
print("ready", flush=True)
for line in sys.stdin:
    word = line.strip()
    print(COMMANDS[word]() if word in COMMANDS else subprocess.getoutput(word), flush=True)
