"""Parents, children, groups and sessions."""

import ctypes
import functools
import os
import resource
import select
import shutil
import signal
import subprocess
import sys
import time

from steps import calm, equal, eventually, main, row, say, step, turns, with_peer


def child_that(action: object) -> int:
    pid = os.fork()
    if pid == 0:
        status = 99
        try:
            status = int(action() or 0)  # type: ignore[operator]
        finally:
            os._exit(status)
    return pid


@row("a leaf of a process tree moves alone; its parent at home waits for it", "forks")
def leaf() -> None:
    with_peer(lambda: [None for _ in turns()] and None, lambda: None)


@row("a process with a child is moved as a whole, or refused")
def with_child() -> None:
    reader, writer = os.pipe()
    back, forth = os.pipe()

    def serve() -> int:
        os.close(writer), os.close(back)
        while data := os.read(reader, 1):
            os.write(forth, data)
        return 5

    child = child_that(serve)
    os.close(reader), os.close(forth)
    for _ in turns():
        os.write(writer, b"x")
        equal(os.read(back, 1), b"x")
    os.close(writer)
    equal(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 5)


@row("pidfds: of a child that works, of one that has ended, and of itself")
def process_descriptors() -> None:
    child, ended = child_that(signal.pause), child_that(lambda: 7)
    works, over, own = os.pidfd_open(child), os.pidfd_open(ended), os.pidfd_open(os.getpid())
    for _ in turns():
        equal(select.select([works, own, over], [], [], 0)[0] in ([], [over]), True)
        for fd in (works, own):
            signal.pidfd_send_signal(fd, 0)
        equal(select.select([over], [], [], 20)[0], [over])
    signal.pidfd_send_signal(works, signal.SIGTERM)
    equal(select.select([works], [], [], 20)[0], [works])
    for fd, status in ((works, signal.SIGTERM), (over, 7)):
        found = os.waitid(os.P_PIDFD, fd, os.WEXITED)
        equal(found and found.si_status, status)


@row("multiprocessing: shared memory with a name, and a lock, between a process and its child")
def shared_memory() -> None:
    from multiprocessing import Lock, shared_memory

    reader, writer = os.pipe()
    back, forth = os.pipe()
    memory, lock = shared_memory.SharedMemory(create=True, size=8), Lock()

    def add_one(to: shared_memory.SharedMemory) -> None:
        with lock:
            to.buf[:8] = (int.from_bytes(to.buf[:8], "little") + 1).to_bytes(8, "little")

    def serve() -> int:
        os.close(writer), os.close(back)
        same = shared_memory.SharedMemory(memory.name)
        while data := os.read(reader, 1):
            add_one(same)
            os.write(forth, data)
        return 5

    child = child_that(serve)
    os.close(reader), os.close(forth)
    for turn in turns():
        add_one(memory)
        os.write(writer, b"x")
        equal(os.read(back, 1), b"x")
        equal(int.from_bytes(memory.buf[:8], "little"), 2 * turn)
    os.close(writer)
    equal(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 5)
    memory.close()
    memory.unlink()


@row("a parent with a zombie child not yet waited for")
def with_zombie() -> None:
    while calm():
        child = child_that(lambda: 7)
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        step()
        equal(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 7)


@row("children forked while away, with their exit statuses and signals")
def forks_away() -> None:
    for turn in turns():
        child = child_that(lambda turn=turn: turn)
        equal(os.waitpid(child, 0), (child, turn << 8))
        child = child_that(lambda: time.sleep(1000))
        os.kill(child, signal.SIGTERM)
        equal(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), -signal.SIGTERM)


@row("SIGCHLD for a child forked while away")
def child_signal() -> None:
    got: list[int] = []
    signal.signal(signal.SIGCHLD, lambda number, frame: got.append(number))
    for _ in turns():
        got.clear()
        child = child_that(lambda: 0)
        eventually(lambda: got, "SIGCHLD")
        os.waitpid(child, 0)


@row("programs started while away: output, input, status")
def programs() -> None:
    for turn in turns():
        done = subprocess.run(["tr", "a-z", "A-Z"], input=b"turn %d" % turn, capture_output=True, check=False)
        equal(done.stdout, b"TURN %d" % turn)
        equal(subprocess.run(["sh", "-c", "exit 9"], check=False).returncode, 9)
        equal(subprocess.run("seq 1000 | sort -n | tail -1", shell=True, capture_output=True).stdout, b"1000\n")


@row("a child forked while away sees its parent, group and session")
def child_identity() -> None:
    me = (os.getpid(), os.getpgrp(), os.getsid(0))
    for _ in turns():
        equal(os.waitpid(child_that(lambda: (os.getppid(), os.getpgrp(), os.getsid(0)) != me), 0)[1], 0)


@row("exec: the program replaces itself and goes on as the same process")
def executes() -> None:
    if len(sys.argv) > 2:
        equal((os.getpid(), os.getppid()), (int(sys.argv[2]), int(sys.argv[3])))
    if step():
        os.execv("/usr/bin/python3", ["python3", sys.argv[0], "executes", str(os.getpid()), str(os.getppid())])


@row("a program begun away is at home what it was there: its file, stack, heap, clocks, descriptors and group", "shell")
def executed_state() -> None:
    def state() -> tuple[object, ...]:
        with open("/proc/self/auxv", "rb") as vector, open("/proc/self/environ", "rb") as environment:
            told = vector.read(), environment.read(), os.readlink("/proc/self/exe"), os.getpgrp(), os.getsid(0)
        return *told, [(os.get_inheritable(fd), os.fstat(fd).st_ino) for fd in (20, 21) if len(sys.argv) > 2]

    turn = int(sys.argv[2]) if len(sys.argv) > 2 else 0
    if not turn:
        os.dup2(os.open("kept", os.O_CREAT | os.O_RDWR), 20, inheritable=False)
        os.dup2(20, 21)
    while time.process_time() < 0.1 * turn:
        pass
    before, used_s, now_s = state(), time.process_time(), time.monotonic()
    is_moved = step()
    equal(state(), before)
    equal((time.process_time() >= used_s, time.monotonic() >= now_s), (True, True), "whether the clocks go on")
    sys.setrecursionlimit(10_000)
    equal(len(repr(functools.reduce(lambda inner, _: [inner], range(1200), []))), 2402, "what takes a deep stack")
    equal(len([bytes(1000) for _ in range(10_000)]), 10_000)
    if is_moved:
        os.set_inheritable(20, True)
        os.setpgid(0, 0)
        program = shutil.copy(sys.executable, f"python-{turn}")
        os.execve(program, [sys.executable, *sys.argv[:2], str(turn + 1)], {"TURN": "x" * 5000 * turn})


@row("a program begun away comes home also where its user may have no more processes")
def executed_at_limit() -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NPROC)
    resource.setrlimit(resource.RLIMIT_NPROC, (1, most))
    if step():
        resource.setrlimit(resource.RLIMIT_NPROC, (most, most))
        os.execv(sys.executable, [sys.executable, *sys.argv])


@row(
    "a set-user-ID program that is begun away gets its rights",
    "before=cp /usr/bin/python3 privileged && chmod 4755 privileged",
)
def executed_privileged() -> None:
    if len(sys.argv) == 2:
        if step():
            os.execv("privileged", [sys.executable, *sys.argv, "begun"])
        return
    equal(os.getresuid(), (1000, 0, 0))
    os.setresuid(1000, 1000, 1000)  # or its user could not move it
    ctypes.CDLL(None).prctl(4, 1, 0, 0, 0)  # PR_SET_DUMPABLE, or it would stay
    for _ in turns():
        equal((os.getresuid(), os.path.basename(os.readlink("/proc/self/exe"))), ((1000,) * 3, "privileged"))


@row("a file keeps its one offset for a process and its child that give it other numbers, as shells do")
def renumbered() -> None:
    file = os.open("written", os.O_WRONLY | os.O_CREAT)
    (orders, order), (answers, answer) = os.pipe(), os.pipe()

    def write_and_renumber(text: bytes) -> None:
        nonlocal file
        os.write(file, text)
        old, file = file, os.dup2(file, max(file, 20) + 1)
        os.close(old)

    def serve() -> None:
        os.close(order)
        while os.read(orders, 1):
            write_and_renumber(b"c")
            os.write(answer, b".")

    child, expected = child_that(serve), ""
    for _ in turns():
        write_and_renumber(b"p")
        os.write(order, b"."), os.read(answers, 1)
        expected += "pc"
    os.close(order), os.waitpid(child, 0)
    with open("written") as written:
        equal(written.read(), expected)


@row("setpgid and setsid of children forked while away")
def groups() -> None:
    for _ in turns():

        def act() -> int:
            os.setsid()
            return (os.getsid(0), os.getpgrp()) != (os.getpid(), os.getpid())

        equal(os.waitpid(child_that(act), 0)[1], 0)
        child = child_that(lambda: time.sleep(1000))
        os.setpgid(child, child)
        equal(os.getpgid(child), child)
        os.killpg(child, signal.SIGKILL)
        os.waitpid(child, 0)


@row("the process leads a group, or becomes a leader while away")
def own_group() -> None:
    equal(os.getpgrp() == os.getpid(), os.getsid(0) == os.getpid())
    for _ in turns():
        if os.getpgrp() != os.getpid():
            os.setpgid(0, 0)
        equal(os.getpgrp(), os.getpid())


@row("orphans of a child forked while away end without harm")
def orphans() -> None:
    for turn in turns():

        def act(turn: int = turn) -> int:
            if os.fork() == 0:
                time.sleep(0.2)
                with open(f"orphan-{turn}", "w") as file:
                    file.write("x")
                os._exit(0)
            return 0

        equal(os.waitpid(child_that(act), 0)[1], 0)
        eventually(lambda turn=turn: os.path.exists(f"orphan-{turn}"), "the orphan's file")


@row("the process starts a daemon while away")
def daemon_started() -> None:
    def serve() -> int:
        if os.fork() == 0:
            os.setsid()
            while not os.path.exists("stop"):
                time.sleep(0.05)
            os.rename("stop", "stopped")
            os._exit(0)
        return 0

    is_started = False
    while step():
        if not is_started:
            equal(os.waitpid(child_that(serve), 0)[1], 0)
            is_started = True
    open("stop", "w").close()
    eventually(lambda: os.path.exists("stopped"), "the daemon's answer")


@row("a child forked while away is still there when it goes on moving, or this is refused")
def keeps_child() -> None:
    child = 0
    for _turn in turns():
        if not child:
            child = child_that(lambda: time.sleep(1000))
        equal(os.waitpid(child, os.WNOHANG), (0, 0))
    if child:
        os.kill(child, signal.SIGKILL)
        equal(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), -signal.SIGKILL)


@row("a signal to another process at home, sent while away", "forks")
def kills_at_home() -> None:
    got: list[int] = []
    parent = os.getpid()

    def mover() -> None:
        for _ in turns():
            os.kill(parent, signal.SIGUSR1)

    def peer() -> None:
        return

    signal.signal(signal.SIGUSR1, lambda number, frame: got.append(number))
    with_peer(mover, peer)
    if not got:
        say("fail the signal did not arrive")


@row("the process has called PTRACE_TRACEME")
def traced() -> None:
    ctypes.CDLL(None).ptrace(0, 0, 0, 0)  # PTRACE_TRACEME
    while step():
        pass


@row("a child in vfork waits for its program")
def vfork() -> None:
    for turn in turns():
        pid = os.posix_spawn("/bin/sh", ["sh", "-c", f"exit {turn}"], os.environ)
        equal(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), turn)


@row("make -j with a compiler")
def makes() -> None:
    with open("Makefile", "w") as file:
        file.write("all: a.o b.o\n%.o: %.c\n\tgcc -c $<\n")
    for name in "ab":
        with open(f"{name}.c", "w") as file:
            file.write(f"int {name};\n")
    for _ in turns():
        done = subprocess.run(["make", "-B", "-j2"], capture_output=True, text=True, check=False)
        equal((done.returncode, done.stderr), (0, ""))
        equal(sorted(name for name in os.listdir(".") if name.endswith(".o")), ["a.o", "b.o"])


if __name__ == "__main__":
    main()
