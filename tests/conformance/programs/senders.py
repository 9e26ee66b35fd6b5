"""Signals that the moved process sends to processes at home: its parent, a sibling, its group."""

import ctypes
import errno
import os
import signal
import socket
import time
from collections.abc import Callable
from pathlib import Path

from steps import calm, during, equal, eventually, main, ready, row, say, say_failure, turns, with_peer

COUNT = 150
libc = ctypes.CDLL(None, use_errno=True)


def error_of(pid: int, signo: int) -> int:
    try:
        os.kill(pid, signo)
    except OSError as error:
        return error.errno or -1
    return 0


def child_that(act: Callable[[], None]) -> int:
    child = os.fork()
    if child == 0:
        status = 1
        try:
            act()
            status = 0
        finally:
            os._exit(status)
    return child


def gone_pid() -> int:
    child = child_that(lambda: None)
    os.waitpid(child, 0)
    return child


@row("its parent learns the sender of a signal", "forks")
def identity() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGUSR2])
    parent = os.getpid()

    def mover() -> None:
        for _ in turns():
            os.kill(parent, signal.SIGUSR1)
            equal(signal.sigtimedwait([signal.SIGUSR2], 20) is not None, True, "the answer")
        os.kill(parent, signal.SIGTERM)

    def peer() -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        while (info := signal.sigwaitinfo([signal.SIGUSR1, signal.SIGTERM])).si_signo == signal.SIGUSR1:
            with open(f"/proc/{info.si_pid}/stat") as file:
                equal(int(file.read().split()[3]), parent, "the parent of the sender")
            equal((info.si_code, info.si_uid), (0, os.getuid()), "code and user")
            os.kill(info.si_pid, signal.SIGUSR2)

    with_peer(mover, peer)


@row("which processes it may signal, and which exist: the answers of kill(2)", "forks")
def answers() -> None:
    with_peer(asks, lambda: None)


def asks() -> None:
    gone, init = gone_pid(), errno.EPERM if os.getuid() else 0
    for _ in turns():
        equal(error_of(os.getppid(), 0), 0, "its parent")
        equal(error_of(os.getpid(), 0), 0, "itself")
        equal(error_of(1, 0), init, "init")
        equal(error_of(gone, 0), errno.ESRCH, "one that has ended")
        equal(error_of(-gone, 0), errno.ESRCH, "a group that has ended")
        equal(error_of(os.getppid(), 65), errno.EINVAL, "no signal")
        child = child_that(lambda: None)
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        equal(error_of(child, 0), 0, "a child not yet waited for")
        os.waitpid(child, 0)
        equal(error_of(child, 0), errno.ESRCH, "a child waited for")


@row("queued signals reach its parent once each, in order, with their values, while it moves", "forks")
def queued() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
    parent = os.getpid()

    def mover() -> None:
        for _ in range(4):
            during()
            for value in range(COUNT):
                if libc.sigqueue(parent, signal.SIGRTMIN, ctypes.c_void_p(value)):
                    raise OSError(ctypes.get_errno(), "sigqueue")
                time.sleep(0.001)
            calm()  # must not exit before it has been moved

    def peer() -> None:
        buffer = ctypes.create_string_buffer(128)
        wanted = ctypes.create_string_buffer((1 << signal.SIGRTMIN - 1).to_bytes(8, "little"), 128)
        for number in range(4 * COUNT):
            if libc.sigwaitinfo(wanted, buffer) < 0:
                raise OSError(ctypes.get_errno(), "sigwaitinfo")
            equal(int.from_bytes(buffer.raw[24:32], "little"), number % COUNT, f"value {number}")

    with_peer(mover, peer)


@row("a signal to its group reaches parent and sibling at home, and itself, once", "forks")
def group() -> None:
    got: list[int] = []
    signal.signal(signal.SIGUSR1, lambda number, _: got.append(number))

    def tells() -> None:
        open("told", "w").close()
        for number in range(1, 1000):
            eventually(lambda number=number: len(got) >= number, "the signal", 600)
            with open("told", "a") as told:
                told.write(f"{number}\n")

    sibling = child_that(tells)
    eventually(lambda: os.path.exists("told"), "the sibling")  # Python drops a signal that comes before fork returns

    def mover() -> None:
        for turn in turns():
            os.kill(0, signal.SIGUSR1)
            equal(len(got), turn, "its own signals")
            eventually(lambda turn=turn: open("told").read().count("\n") == turn, "the sibling's")  # noqa: SIM115
            os.kill(-os.getpgid(0), 0)
        with open("turns", "w") as file:
            file.write(str(len(got)))

    with_peer(mover, lambda: None)
    os.kill(sibling, signal.SIGKILL)
    os.waitpid(sibling, 0)
    with open("turns") as file:
        equal(len(got), int(file.read()), "the parent's signals")


@row("a child forked away signals its grandparent at home", "forks")
def grandchild() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGTERM])
    parent = os.getpid()

    def mover() -> None:
        for _ in turns():
            equal(os.waitpid(child_that(lambda: os.kill(parent, signal.SIGUSR1)), 0)[1], 0)
        os.kill(parent, signal.SIGTERM)

    count = 0

    def peer() -> None:
        nonlocal count
        while signal.sigwaitinfo([signal.SIGUSR1, signal.SIGTERM]).si_signo == signal.SIGUSR1:
            count += 1

    with_peer(mover, peer)
    if not count:
        say("fail no signal came")


@row("signals to and fro while it moves: none is lost, none comes twice", "forks")
def ping_pong() -> None:
    got: list[int] = []
    signal.signal(signal.SIGUSR1, lambda number, _: got.append(number))
    parent, child = os.getpid(), os.fork()
    rounds = 4 * COUNT
    if child == 0:
        status = 1
        try:
            ready()
            for number in range(rounds):
                if number % COUNT == 0:
                    during()
                os.kill(parent, signal.SIGUSR1)
                eventually(lambda number=number: len(got) > number, f"answer {number}")
                equal(len(got), number + 1, "answers")
            calm()  # the last move may not be over yet
            status = 0
        except BaseException as error:
            say_failure(error)
        finally:
            os._exit(status)
    for number in range(rounds):
        eventually(lambda number=number: len(got) > number, f"signal {number}", 60)
        equal(len(got), number + 1, "signals")
        os.kill(child, signal.SIGUSR1)
    equal(os.waitpid(child, 0)[1], 0)


@row("a signal to its group reaches children forked away, once; one to itself does not", "forks")
def group_born_away() -> None:
    away, home = socket.socketpair()
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1, signal.SIGRTMIN})

    def mover() -> None:
        os.setpgid(0, 0)
        for _ in turns():
            if os.fork() == 0:
                away.sendall(b"%d" % os.getppid())
                has_come = signal.sigtimedwait({signal.SIGRTMIN}, 20) is not None
                os._exit(not has_come or signal.sigtimedwait({signal.SIGUSR1, signal.SIGRTMIN}, 0.3) is not None)
            equal(os.wait()[1], 0, "the child's status")
            equal(Path(f"/proc/self/task/{os.getpid()}/children").read_text(), "", "who is left")

    def peer() -> None:
        away.close()
        while pid := int(home.recv(20) or 0):
            os.kill(pid, signal.SIGUSR1)
            os.killpg(pid, signal.SIGRTMIN)

    with_peer(mover, peer)


if __name__ == "__main__":
    main()
