"""The steps that the states of every kind use: forking, reporting, and a call that needs home."""

import ctypes
import os
import time

libc = ctypes.CDLL(None, use_errno=True)
NAMES = {os.getpid(): "root", os.getpgid(0): "first", os.getsid(0): "first"}


def say(*words: object) -> None:
    os.write(1, " ".join(map(str, words)).encode() + b"\n")


def is_away() -> bool:
    with open("/proc/thread-self/status") as status:
        return "Seccomp:\t2" in status.read()


def need_home() -> None:
    assert libc.inotify_init() >= 0, os.strerror(ctypes.get_errno())
    say("away" if is_away() else "home")


def fork(name: str, work) -> int:
    if not (pid := os.fork()):
        NAMES[os.getpid()] = name
        try:
            work()
        except BaseException as error:
            say(name, repr(error))
        os._exit(0)
    return pid


def orphan(work, before=lambda: None):
    """A function that calls `before`, and forks a child, which does `work` once it is an orphan."""

    def parent() -> None:
        before()
        pid = os.getpid()

        def child() -> None:
            while os.getppid() == pid:
                time.sleep(0.005)
            work()

        fork("orphan", child)

    return parent


def start_orphan() -> None:
    """Start an orphan that lives as long as this process."""
    wait, done = os.pipe()
    os.waitpid(fork("parent", orphan(lambda: (os.close(done), os.read(wait, 1)))), 0)


def bar_restore_in_place() -> str:
    """A moved job cannot come home until the returned file is executable.  See `barring` in fault_lab."""
    os.chdir("/tmp/barred")
    os.close(os.open("/tmp/bar", os.O_CREAT, 0o700 if WAS_PLACED else 0o600))
    while not WAS_PLACED and os.access(".", os.X_OK):
        time.sleep(0.02)
    return "/tmp/bar"


WAS_PLACED = is_away()
