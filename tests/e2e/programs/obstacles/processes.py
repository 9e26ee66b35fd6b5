"""States of processes, threads, sessions and terminals."""

import ctypes
import os
import signal
import struct
import sys
import threading
import time

from job_steps import NAMES, fork, is_away, libc, need_home, orphan, say, start_orphan


def describe() -> None:
    say(*(NAMES.get(pid, "other") for pid in (os.getpid(), os.getpgid(0), os.getsid(0))), os.getppid() in NAMES)


def has_children() -> bool:
    try:
        os.waitpid(-1, os.WNOHANG | 0x40000000)
    except ChildProcessError:
        return False
    return True


def beside_orphans() -> None:
    """The root needs home while it has orphans in every kind of group and session."""

    def killed() -> None:
        orphan(answer)()
        os.kill(os.getpid(), signal.SIGKILL)

    def answer() -> None:
        os.write(done, b"x")
        used_s = time.process_time()
        os.read(turn, 1)
        describe()
        assert time.process_time() >= used_s
        os.write(done, b"x")

    (turn, give_turn), (wait, done) = os.pipe(), os.pipe()
    parents = (
        orphan(answer),
        killed,
        orphan(answer, os.setsid),
        orphan(answer, os.setpgrp),
        orphan(lambda: (os.setsid(), answer())),
        orphan(lambda: (fork("child", answer), answer(), os.wait()), os.setsid),
    )
    for parent in parents:
        os.waitpid(fork("parent", parent), 0)
    for _ in range(len(parents) + 1):
        os.read(wait, 1)
    signal.signal(signal.SIGCHLD, lambda *_: say("SIGCHLD"))
    need_home()
    for _ in range(len(parents) + 1):
        os.write(give_turn, b"x")
        os.read(wait, 1)
    say("children", has_children())


def in_orphan() -> None:
    wait, done = os.pipe()
    os.waitpid(fork("parent", orphan(lambda: (need_home(), describe()), os.setsid)), 0)
    os.close(done)
    os.read(wait, 1)


def root_ends() -> None:
    orphan(lambda: (need_home(), describe()))()
    sys.exit(7)


def root_is_killed() -> None:
    orphan(lambda: (need_home(), describe()))()
    os.kill(os.getpid(), signal.SIGKILL)


def late_session() -> None:
    """A parent has children from before and after its setsid."""

    def parent() -> None:
        turn, give_turn = os.pipe()
        children = [fork("before", lambda: (os.read(turn, 1), describe()))]
        os.setsid()
        children.append(fork("after", lambda: (os.read(turn, 1), describe())))
        need_home()
        os.write(give_turn, b"xx")
        for child in children:
            os.waitpid(child, 0)

    os.waitpid(fork("parent", parent), 0)


def main_thread_ends() -> None:
    def work() -> None:
        while "State:\tZ" not in open("/proc/self/status").read():
            time.sleep(0.005)
        need_home()
        os._exit(3)

    threading.Thread(target=work).start()
    libc.pthread_exit(0)


def traced_child() -> None:
    def work() -> None:
        assert libc.ptrace(0, 0, 0, 0) == 0  # PTRACE_TRACEME
        need_home()

    os.waitpid(fork("child", work), 0)


def thread_apart() -> None:
    thread = threading.Thread(target=lambda: (libc.unshare(0x200), need_home()))  # CLONE_FS
    thread.start()
    thread.join()


def lasting_orphan() -> None:
    start_orphan()
    while is_away():
        time.sleep(0.05)
    need_home()


def adopted() -> None:
    """The root has become a subreaper at home, and adopts a daemon."""
    start_orphan()
    os.waitpid(fork("parent", orphan(lambda: (need_home(), describe()), os.setsid)), 0)
    os.wait()


def clone3_namespace() -> None:
    python = ctypes.PyDLL(None)
    arguments = struct.pack("8Q", 0x1000_0000, 0, 0, 0, signal.SIGCHLD, 0, 0, 0)  # CLONE_NEWUSER
    if not (child := python.syscall(435, arguments, len(arguments))):
        need_home()
        os._exit(0)
    os.waitpid(child, 0)


def subreaper() -> None:
    """A child adopts its grandchild, and waits for it."""

    def adopt() -> None:
        assert libc.prctl(36, 1, 0, 0, 0) == 0  # PR_SET_CHILD_SUBREAPER
        os.waitpid(fork("parent", orphan(lambda: (need_home(), describe()))), 0)
        os.wait()

    start_orphan()
    os.waitpid(fork("subreaper", adopt), 0)


def new_terminal() -> None:
    start_orphan()
    master, slave = os.openpty()
    need_home()
    os.write(slave, b"x")
    say(os.read(master, 1))


def lead_terminal() -> None:
    """Open a terminal from before the move in a new session, and give it to a child in another group."""
    master, slave = TERMINAL
    os.getsid(0) == os.getpid() or os.setsid()
    os.close(slave), os.dup2(os.open(TERMINAL_NAME, os.O_RDWR), 20), os.dup2(os.open("/dev/tty", os.O_WRONLY), 21)
    turn, give_turn = os.pipe()
    child = fork("child", lambda: (os.read(turn, 1), say(os.write(os.open("/dev/tty", os.O_WRONLY), b"a"))))
    os.setpgid(child, child), os.tcsetpgrp(20, child)
    need_home()
    say(os.tcgetpgrp(20) == child), os.write(give_turn, b"x"), os.waitpid(child, 0)
    say(os.read(master, 1), os.write(20, b"b"), os.read(master, 1), os.write(21, b"c"), os.read(master, 1))
    signal.signal(signal.SIGHUP, signal.SIG_IGN)


def terminal_by_open() -> None:
    start_orphan()
    os.waitpid(fork("leader", lead_terminal), 0)


def terminal_of_root() -> None:
    lead_terminal()


if sys.argv[1] in ("terminal_by_open", "terminal_of_root"):
    TERMINAL = os.openpty()
    TERMINAL_NAME = os.ttyname(TERMINAL[1])
if sys.argv[1] == "adopted":
    libc.prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
