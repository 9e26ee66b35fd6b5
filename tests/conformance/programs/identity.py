"""A process's ids, names, limits and settings, as seen by itself and by other processes."""

import ctypes
import errno
import os
import resource
import signal
import socket
import struct
import sys
import time

from steps import calm, equal, eventually, main, row, say, step, turns, with_peer

libc = ctypes.CDLL(None, use_errno=True)


@row("process, parent, group and session ids")
def ids() -> None:
    before = (os.getpid(), os.getppid(), os.getpgrp(), os.getsid(0), os.getpgid(os.getppid()))
    for _ in turns():
        equal((os.getpid(), os.getppid(), os.getpgrp(), os.getsid(0), os.getpgid(os.getppid())), before)


@row("user and group ids")
def users() -> None:
    before = (os.getresuid(), os.getresgid(), os.getgroups())
    for _ in turns():
        equal((os.getresuid(), os.getresgid(), os.getgroups()), before)


@row("supplementary groups of root", "root")
def groups() -> None:
    os.setgroups([5, 77, 1000])
    for _ in turns():
        equal(sorted(os.getgroups()), [5, 77, 1000])


@row("umask")
def umask() -> None:
    os.umask(0o027)
    for _ in turns():
        equal(os.umask(0o027), 0o027)


@row("umask changed at every place")
def umask_changes() -> None:
    masks = [0o077, 0o027, 0o002]
    os.umask(0o111)
    last = 0o111
    for turn in turns():
        equal(os.umask(masks[turn % 3]), last)
        last = masks[turn % 3]


@row("nice value, kept and raised")
def nice() -> None:
    os.nice(3)
    for turn in turns():
        equal(os.nice(1), 3 + turn)
        equal(os.getpriority(os.PRIO_PROCESS, 0), 3 + turn)


@row("resource limits, kept and changed")
def limits() -> None:
    names = [name for name in dir(resource) if name.startswith("RLIMIT_") and name != "RLIMIT_CORE"]
    resource.setrlimit(resource.RLIMIT_MSGQUEUE, (5000, 6000))
    before = {name: resource.getrlimit(getattr(resource, name)) for name in names}
    for turn in turns():
        for name, limit in before.items():
            equal(resource.getrlimit(getattr(resource, name)), limit, name)
        resource.setrlimit(resource.RLIMIT_STACK, ((8 << 20) + 4096 * turn, before["RLIMIT_STACK"][1]))
        before["RLIMIT_STACK"] = resource.getrlimit(resource.RLIMIT_STACK)


@row("taskset and prlimit at home reach it")
def steered() -> None:
    processors = sorted(os.sched_getaffinity(0))
    for turn in turns():
        wanted = {processors[turn % len(processors)]}, (500 - turn, 600 - turn)
        calm(f"taskset -pc {min(wanted[0])} {os.getpid()} && prlimit -p {os.getpid()} -n{500 - turn}:{600 - turn}")
        eventually(
            lambda wanted=wanted: (os.sched_getaffinity(0), resource.getrlimit(resource.RLIMIT_NOFILE)) == wanted,
            "what was set at home",
        )


@row("the limit of core dumps")
def core_limit() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (1000, 2000))
    for _ in turns():
        equal(resource.getrlimit(resource.RLIMIT_CORE), (1000, 2000))


@row("name of the process, as it and as ps at home see it")
def comm() -> None:
    name = b"renamed-1"
    libc.prctl(15, name, 0, 0, 0)
    for _turn in turns():
        with open("/proc/self/comm", "rb") as file:
            equal(file.read().strip(), name)
        say(f"during ps -o comm= -p {os.getpid()} > name; touch done")
        eventually(lambda: os.path.exists("done"), "the runner's command")
        os.unlink("done")
        with open("name", "rb") as file:
            equal(file.read().strip(), b"renamed-1", "the name ps shows")


@row("command line and environment, as ps at home sees them")
def cmdline() -> None:
    for _ in turns():
        with open("/proc/self/cmdline", "rb") as file:
            own = file.read()
        say(f"during cat /proc/{os.getpid()}/cmdline > cmdline; touch done")
        eventually(lambda: os.path.exists("done"), "the runner's command")
        os.unlink("done")
        with open("cmdline", "rb") as file:
            equal(file.read(), own, "the command line at home")
        equal(os.environ["CONFORMANCE"], "kept")


def shown_at_home(name: str, word: str) -> None:
    """Wait until `ps` at home shows this name, and a command line that ends with this word."""
    look = f"ps -ww -o comm=,args= -p {os.getpid()} | grep -q '^{name} .* {word}$'"
    calm(f'timeout 20 sh -c "until {look}; do sleep 0.05; done"')


@row("after exec, ps at home shows the new name and command line")
def executed_names() -> None:
    turn = int(sys.argv[2].removeprefix("turn-")) if len(sys.argv) > 2 else 0
    name = f"program-{turn}"
    if turn:
        shown_at_home(name, sys.argv[-1])
    is_moved = step()
    if turn:
        shown_at_home(name, sys.argv[-1])
    if is_moved:
        os.symlink(sys.executable, name := f"program-{turn + 1}")
        os.execv(name, [sys.executable, *sys.argv[:2], f"turn-{turn + 1}", "x" * (500 * (turn + 1) % 1500) + "y"])


@row("ps at home follows a name that it takes while away")
def renamed() -> None:
    with open("/proc/self/cmdline", "rb") as file:
        own = file.read()
    for turn in turns():
        with open("/proc/self/cmdline", "rb") as file:
            equal(file.read(), own)
        libc.prctl(15, b"renamed-%d" % turn, 0, 0, 0)
        shown_at_home(f"renamed-{turn}", "renamed")


@row("personality, also that of programs that may execute their data")
def personality() -> None:
    libc.personality(0x0440000)  # ADDR_NO_RANDOMIZE, READ_IMPLIES_EXEC
    for _ in turns():
        equal(libc.personality(0xFFFFFFFF), 0x0440000)


@row("hostname and domain name")
def hostname() -> None:
    before = os.uname()
    for _ in turns():
        equal(os.uname().nodename, before.nodename)
        equal(socket.gethostname(), before.nodename)
        equal((os.uname().sysname, os.uname().machine), (before.sysname, before.machine))


@row("time zone")
def zone() -> None:
    for _ in turns():
        equal(time.strftime("%z", time.localtime()), "+0545")


@row("CPU affinity and number of CPUs seen")
def affinity() -> None:
    os.sched_setaffinity(0, {0})
    for _ in turns():
        equal(os.sched_getaffinity(0), {0})


@row("scheduling policy batch and idle")
def policy() -> None:
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    for _ in turns():
        equal(os.sched_getscheduler(0), os.SCHED_BATCH)


@row("I/O priority")
def io_priority() -> None:
    value = (2 << 13) | 6
    equal(libc.syscall(251, 1, 0, value), 0)
    for _ in turns():
        equal(libc.syscall(252, 1, 0), value)


@row("dumpable, keep-caps, child subreaper and death signal")
def process_flags() -> None:
    libc.prctl(4, 0, 0, 0, 0)  # PR_SET_DUMPABLE
    libc.prctl(4, 1, 0, 0, 0)
    libc.prctl(1, 10, 0, 0, 0)  # PR_SET_PDEATHSIG
    libc.prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
    for _ in turns():
        equal(libc.prctl(3, 0, 0, 0, 0), 1, "dumpable")
        value = ctypes.c_int(-1)
        libc.prctl(2, ctypes.byref(value), 0, 0, 0)
        equal(value.value, 10, "the signal at its parent's death")
        libc.prctl(37, ctypes.byref(value), 0, 0, 0)
        equal(value.value, 1, "child subreaper")


@row("timer slack")
def timer_slack() -> None:
    libc.prctl(29, 40000, 0, 0, 0)
    for _ in turns():
        equal(libc.prctl(30, 0, 0, 0, 0), 40000)


@row("not dumpable (as after a change of user)")
def not_dumpable() -> None:
    libc.prctl(4, 0, 0, 0, 0)
    for _ in turns():
        equal(libc.prctl(3, 0, 0, 0, 0), 0)


@row("no_new_privs stays as it was: set-user-ID programs work")
def new_privileges() -> None:
    for _ in turns():
        equal(libc.prctl(39, 0, 0, 0, 0), 0, "no_new_privs")


@row("a process of root that signals its parent goes on", "forks root")
def signals_parent() -> None:
    signal.signal(signal.SIGUSR1, lambda *_: None)

    def mover() -> None:
        for _turn in turns():
            os.kill(os.getppid(), signal.SIGUSR1)

    with_peer(mover, lambda: None)


@row("the process installs a seccomp filter while away")
def restricted() -> None:
    def step_of(code: int, value: int, if_true: int = 0, if_false: int = 0) -> bytes:
        return struct.pack("=HBBI", code, if_true, if_false, value)

    refuse_getpriority = [
        step_of(0x20, 0),
        step_of(0x15, 140, 0, 1),
        step_of(6, 0x50000 | errno.EXDEV),
        step_of(6, 0x7FFF0000),
    ]
    program = ctypes.create_string_buffer(b"".join(refuse_getpriority))
    described = struct.pack("=H6xQ", len(refuse_getpriority), ctypes.addressof(program))
    for turn in turns():
        if turn == 1:
            equal(libc.prctl(38, 1, 0, 0, 0), 0, "PR_SET_NO_NEW_PRIVS")
            equal(libc.prctl(22, 2, ctypes.create_string_buffer(described)), 0, "PR_SET_SECCOMP")
        try:
            os.getpriority(os.PRIO_PROCESS, 0)
            raise AssertionError("the filter is gone")
        except OSError as error:
            equal(error.errno, errno.EXDEV)


@row("capabilities of root", "root")
def capabilities() -> None:
    def read() -> list[str]:
        with open("/proc/self/status") as file:
            return [line.strip() for line in file if line.startswith("Cap")]

    before = read()
    for _ in turns():
        equal(read(), before)


@row("a process that has given up root", "root")
def dropped() -> None:
    os.setgroups([])
    os.setresgid(1000, 1000, 1000)
    os.setresuid(1000, 1000, 1000)
    libc.prctl(4, 1, 0, 0, 0)  # PR_SET_DUMPABLE, or it would stay
    os.chdir("/tmp")
    for _ in turns():
        equal((os.getresuid(), os.getresgid(), os.getgroups()), ((1000,) * 3, (1000,) * 3, []))


@row("a set-user-ID process in between (real and effective user differ)", "root")
def effective() -> None:
    os.setresuid(1000, 0, 0)
    for _ in turns():
        equal(os.getresuid(), (1000, 0, 0))


@row("out-of-memory score")
def oom_score() -> None:
    with open("/proc/self/oom_score_adj", "w") as file:
        file.write("300")
    for _ in turns():
        with open("/proc/self/oom_score_adj") as file:
            equal(file.read().strip(), "300")


if __name__ == "__main__":
    main()
