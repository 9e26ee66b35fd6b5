"""A parent is moved while its child is away and has forked there: all are merged into one process tree."""

import fcntl
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable

from steps import calm, equal, eventually, main, row, say_failure, turns

Check = Callable[[], None]
CHILDS_NODE = os.environ.get("CONFORMANCE_CHILDS_NODE", "3")
"""The child's node.  A cluster of two nodes must override it with its only other node."""


def with_child_away(begin: Callable[[], Check], *places: str) -> None:
    """A child goes to the first of `places`, does `begin` there, and goes on to the others.  Then this process makes
    its moves, and the child runs what `begin` has returned.
    """
    (orders, order), (answers, answer) = os.pipe(), os.pipe()
    child = os.fork()
    if child == 0:
        os.close(order), os.close(answers)
        serve(begin, orders, answer)
    os.close(orders), os.close(answer)
    calm(f"migrate {child} {places[0]}")
    os.write(order, b"1")
    equal(os.read(answers, 1), b"1", "the child's answer")
    for place in places[1:]:
        calm(f"migrate {child} {place}")
    os.write(order, b"2")
    equal(os.read(answers, 1), b"2", "the child's answer")
    list(turns())
    os.write(order, b"3")
    equal(os.waitpid(child, 0)[1], 0, "the child's status")


def serve(begin: Callable[[], Check], orders: int, answer: int) -> None:
    status = 1
    try:
        os.read(orders, 1)
        check = begin()
        os.write(answer, b"1")
        os.read(orders, 1)
        os.write(answer, b"2")
        os.read(orders, 1)
        check()
        status = 0
    except BaseException as error:
        say_failure(error)
    finally:
        os._exit(status)


def state_of(pid: int) -> str:
    with open(f"/proc/{pid}/status") as file:
        return file.read().partition("\nState:")[2].split()[0]


def pipeline() -> Check:
    """A shell with two programs that share a file offset and a process group, and a child that has exited."""
    log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    script = "echo first; cat | tr a-z A-Z; echo last; exit 3"
    shell = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=log, process_group=0)
    sleeper = subprocess.Popen(["sleep", "1000"], process_group=shell.pid)
    ended = subprocess.Popen(["sh", "-c", "exit 7"])
    eventually(lambda: state_of(ended.pid) == "Z" and os.fstat(log).st_size, "the end of one, a word of another")
    endings: list[int] = []
    signal.signal(signal.SIGCHLD, lambda signo, _: endings.append(signo))

    def check() -> None:
        equal(endings, [], "SIGCHLD")
        equal((os.getpgid(shell.pid), os.getpgid(sleeper.pid)), (shell.pid, shell.pid), "their groups")
        equal(os.path.basename(os.readlink(f"/proc/{sleeper.pid}/exe")), "sleep")
        os.write(log, b"second\n")
        shell.communicate(b"third\n")
        os.killpg(shell.pid, signal.SIGTERM)
        equal((shell.returncode, sleeper.wait(), ended.wait()), (3, -signal.SIGTERM, 7), "how they have ended")
        with open("log") as file:
            equal(file.read(), "first\nsecond\nTHIRD\nlast\n")

    return check


@row("its children forked away come along, with their programs, pipes, offsets, groups and statuses")
def from_away() -> None:
    with_child_away(pipeline, CHILDS_NODE)


@row("the same when it has come home before")
def from_home() -> None:
    # Shared memory of unrelated processes at home must not matter.  The segment disappears with the node.
    subprocess.run(["ipcmk", "-M", "4096"], stdout=subprocess.DEVNULL, check=True)
    with_child_away(pipeline, CHILDS_NODE, "home")


@row("a lock that it shares with a child forked away is held until both have given it up")
def shared_lock() -> None:
    def is_free() -> bool:
        return subprocess.run(["flock", "-n", "lock", "true"], check=False).returncode == 0

    def begin() -> Check:
        lock = os.open("lock", os.O_RDWR | os.O_CREAT)
        fcntl.flock(lock, fcntl.LOCK_EX)
        holder = subprocess.Popen("cat", stdin=subprocess.PIPE, pass_fds=[lock])

        def check() -> None:
            os.close(lock)
            equal(is_free(), False, "whether the lock is free")
            holder.communicate()
            eventually(is_free, "a free lock")

        return check

    with_child_away(begin, CHILDS_NODE)


@row("a child forked away keeps its threads, its CPU time, and the time that it has left to sleep")
def busy_child() -> None:
    program = """import sys, threading, time
sleeper = threading.Thread(target=time.sleep, args=(2,))
sleeper.start()
while (used_s := time.process_time()) < 0.1: pass
print(flush=True), sys.stdin.read(), sleeper.join()
sys.exit(time.process_time() < used_s)"""

    def begin() -> Check:
        began_s = time.monotonic()
        child = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert child.stdout is not None
        child.stdout.readline()

        def check() -> None:
            child.communicate()
            equal((child.returncode, time.monotonic() - began_s >= 2), (0, True))

        return check

    with_child_away(begin, CHILDS_NODE)


@row("a child forked away that is stopped stays so, and its parent does not hear of that again")
def stopped_child() -> None:
    def begin() -> Check:
        child = subprocess.Popen("cat", stdin=subprocess.PIPE)
        child.send_signal(signal.SIGSTOP)
        os.waitpid(child.pid, os.WUNTRACED)

        def check() -> None:
            equal((state_of(child.pid).upper(), os.waitpid(child.pid, os.WUNTRACED | os.WNOHANG)), ("T", (0, 0)))
            child.send_signal(signal.SIGCONT)
            child.communicate()
            equal(child.returncode, 0)

        return check

    with_child_away(begin, CHILDS_NODE)


if __name__ == "__main__":
    main()
