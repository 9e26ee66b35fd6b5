"""States of file locks."""

import contextlib
import fcntl
import os
import socket
import sys
import tempfile

from job_steps import (
    WAS_PLACED,
    fork,
    libc,
    need_home,
    say,
    start_orphan,
)


def is_free(lock, name: str) -> bool:
    def attempt() -> None:
        with open(name, "w") as file, contextlib.suppress(BlockingIOError):
            lock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os._exit(1)

    return bool(os.waitpid(fork("rival", attempt), 0)[1])


def locked_twice() -> None:
    """Each locked file is open twice.  The record lock is from before the move."""
    start_orphan()
    with tempfile.NamedTemporaryFile() as first, open(first.name) as second, open(EARLY.name) as again:
        fcntl.flock(second, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(0)
        need_home()
        say(WAS_PLACED or not is_free(fcntl.lockf, again.name), is_free(fcntl.flock, first.name))
        fcntl.flock(second, fcntl.LOCK_UN)
        say(is_free(fcntl.flock, first.name), os.write(first.fileno(), b"ab"), second.read())


def lock_early() -> list[str]:
    """Lock descriptors 20 to 24, and return their names.  An orphan at home shares 20, like flock(1)."""
    names = []
    for number, lock in enumerate([fcntl.flock] * 4 + [fcntl.lockf], 20):
        fd, name = tempfile.mkstemp()
        os.dup2(fd, number), os.close(fd), names.append(name)
        lock(number, fcntl.LOCK_EX)
        if number == 20:
            start_orphan()
    return names


def locks_renumbered() -> None:
    """The locks are from before the move.  Their descriptors are closed, moved, duplicated, or left to a child."""
    turn, give_turn = os.pipe()
    child = fork("child", lambda: (os.close(21), os.close(22), os.read(turn, 1)))
    os.dup2(21, 31), os.dup2(22, 12), os.dup2(24, 14), os.write(31, b"ab")
    for fd in (20, 21, 23):
        os.close(fd)
    start_orphan()
    need_home()
    say([is_free(fcntl.flock, name) for name in LOCKED[:4]], is_free(fcntl.lockf, LOCKED[4]))
    say(os.lseek(31, 0, os.SEEK_CUR), os.write(14, b"abc"), os.lseek(24, 0, os.SEEK_CUR))
    os.write(give_turn, b"x"), os.waitpid(child, 0)
    fcntl.flock(31, fcntl.LOCK_UN), fcntl.flock(12, fcntl.LOCK_UN)
    say([is_free(fcntl.flock, name) for name in LOCKED[1:4]])


def shared_locks() -> None:
    """One file has two locks of this process and one of a child, which has inherited those."""
    start_orphan()
    with tempfile.NamedTemporaryFile() as first, open(first.name) as second, open(first.name):

        def child() -> None:
            with open(first.name) as third:
                fcntl.flock(third, fcntl.LOCK_SH | fcntl.LOCK_NB)
                need_home()
                for file in (first, third, second):
                    say(is_free(fcntl.flock, first.name), fcntl.flock(file, fcntl.LOCK_UN))

        fcntl.flock(first, fcntl.LOCK_SH | fcntl.LOCK_NB), fcntl.flock(second, fcntl.LOCK_SH | fcntl.LOCK_NB)
        os.waitpid(fork("child", child), 0)
        say(is_free(fcntl.flock, first.name))


def many_locks() -> None:
    start_orphan()
    with tempfile.TemporaryDirectory() as directory:
        files = [open(f"{directory}/{number}", "w") for number in range(520)]
        for file in files:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        need_home()
        say(is_free(fcntl.flock, files[0].name), is_free(fcntl.flock, files[-1].name))


def locked_and_deleted() -> None:
    start_orphan()
    fd, name = tempfile.mkstemp()
    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB), os.unlink(name)
    need_home()
    say(is_free(fcntl.flock, f"/proc/self/fd/{fd}"))


def lock_among_twins() -> None:
    """A lock from before the move has a new descriptor, and its file is opened again in the same way."""
    os.dup2(21, 31), os.close(21), os.dup2(os.open(LOCKED[1], os.O_RDWR), 21), os.open(LOCKED[1], os.O_RDWR)
    start_orphan()
    need_home()
    for fd in (21, 31):
        say(fcntl.flock(fd, fcntl.LOCK_UN), is_free(fcntl.flock, LOCKED[1]))


def both_kinds_of_lock() -> None:
    """The record lock is from before the move."""
    start_orphan()
    fcntl.flock(again := os.open(LOCKED[4], os.O_RDWR), fcntl.LOCK_EX)
    need_home()
    say(is_free(fcntl.lockf, LOCKED[4]), is_free(fcntl.flock, LOCKED[4]))
    say(fcntl.flock(again, fcntl.LOCK_UN), is_free(fcntl.flock, LOCKED[4]), is_free(fcntl.lockf, LOCKED[4]))


def both_kinds_renumbered() -> None:
    """Both locks are from before the move.  A close would release the record lock, so the old number stays."""
    start_orphan()
    os.dup2(24, 14)
    need_home()
    say(is_free(fcntl.lockf, LOCKED[4]), is_free(fcntl.flock, LOCKED[4]))
    say(fcntl.flock(14, fcntl.LOCK_UN), is_free(fcntl.flock, LOCKED[4]), is_free(fcntl.lockf, LOCKED[4]))


def new_lock_in_flight() -> None:
    """The lock is taken after its descriptor has been sent."""
    (sender, receiver), (fd, name) = socket.socketpair(), tempfile.mkstemp()
    socket.send_fds(sender, [b"x"], [fd]), fcntl.flock(fd, fcntl.LOCK_EX)
    receive_lock_at_home(receiver, fd, name)


def old_lock_in_flight() -> None:
    sender, receiver = socket.socketpair()
    socket.send_fds(sender, [b"x"], [21])
    receive_lock_at_home(receiver, 21, LOCKED[1])


def receive_lock_at_home(receiver: socket.socket, fd: int, name: str) -> None:
    """The file is also open without a lock."""
    os.write(fd, b"abc"), os.lseek(fd, 1, os.SEEK_SET), os.close(fd), (other := os.open(name, os.O_RDWR))
    start_orphan()
    need_home()
    say(fcntl.flock(other, fcntl.LOCK_UN), is_free(fcntl.flock, name))
    (fd,) = socket.recv_fds(receiver, 1, 1)[1]
    say(os.lseek(fd, 0, os.SEEK_CUR), os.get_blocking(fd), fcntl.flock(fd, fcntl.LOCK_UN), is_free(fcntl.flock, name))


def lock_of_an_ended_child() -> None:
    """A child from before the move passes its flock(2) and exits.  This process has a record lock on the file."""
    start_orphan()
    PAIR[0].send(b"x")
    (fd,) = socket.recv_fds(PAIR[0], 1, 1)[1]
    os.waitpid(GIVER, 0)
    need_home()
    say(is_free(fcntl.flock, EARLY.name), fcntl.flock(fd, fcntl.LOCK_UN), is_free(fcntl.flock, EARLY.name))
    say(is_free(fcntl.lockf, EARLY.name))


def flock_of_an_ended_child() -> None:
    """The same without the record lock."""
    lock_of_an_ended_child()


def pass_lock() -> None:
    fcntl.flock(fd := os.open(EARLY.name, os.O_RDWR), fcntl.LOCK_EX)
    PAIR[1].send(b"x"), PAIR[1].recv(1)
    socket.send_fds(PAIR[1], [b"x"], [fd])


def locked_through_mapping() -> None:
    start_orphan()
    fd, name = tempfile.mkstemp()
    os.write(fd, b"a"), fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    libc.mmap(None, 1, 1, 2, fd, 0), os.close(fd)  # PROT_READ, MAP_PRIVATE
    need_home()
    say(is_free(fcntl.flock, name))


if sys.argv[1] == "locked_twice":
    EARLY = tempfile.NamedTemporaryFile()
    if not WAS_PLACED:  # it would be recalled
        fcntl.lockf(EARLY, fcntl.LOCK_EX)
if sys.argv[1] in ("locks_renumbered", "lock_among_twins", "both_kinds_of_lock", "old_lock_in_flight"):
    LOCKED = lock_early()
if sys.argv[1] == "both_kinds_renumbered":
    LOCKED = lock_early()
    fcntl.flock(24, fcntl.LOCK_EX)
if sys.argv[1].endswith("lock_of_an_ended_child"):
    EARLY, PAIR = tempfile.NamedTemporaryFile(), socket.socketpair()
    GIVER = fork("giver", pass_lock)
    PAIR[0].recv(1)
    if sys.argv[1] == "lock_of_an_ended_child":
        fcntl.lockf(EARLY, fcntl.LOCK_EX)
