"""Shows the differences of docs/differences.md.  When a case fails because its difference is gone, remove both.

A case is a list of steps, of which the last is true for a process that stays, and false for one that has moved after
the first.  A step is an expression for the process, or after "$" a command at home.  An optional step before all
others, after "parent", is an expression for its parent, which stays at home.  A case that must hold a helper or repeat
a race is a function instead.
"""

import contextlib
import mmap
import os
import re
import shlex
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.e2e.conftest import PROGRAMS, PYTHON, ask, read_line, start
from tests.support.capabilities import require
from tests.support.clusters import configure, own_cluster, start_daemons, stay, wait_for_map
from tests.support.fault_lab import held
from tests.support.placed_lab import PLACING, is_placed, processes_named, send_signal, wait_until_placing

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.slow]
IMPORTS = "import ctypes, fcntl, os, resource, select, socket, struct, sys, termios, time"
PRELUDE = f"{IMPORTS}; until = lambda name: [time.sleep(0.1) for _ in iter(lambda: os.path.exists(name), True)]"
PARENT = f"""{IMPORTS}
def share(fd): os.dup2(fd if isinstance(fd, int) else fd.fileno(), 9)
path, libc = f'/tmp/{{os.getpid()}}', ctypes.CDLL(None)
kept = eval(sys.argv[1])
if not (child := os.fork()):
    os.execvp((command := [*sys.argv[2:], sys.executable, '/tmp/recalled.py'])[0], command)
os.close(0)
while not os.waitpid(child, os.WNOHANG)[0]:
    time.sleep(0.1)
"""
"""`share` makes a descriptor number 9 in both processes.  `path` is a free name, in every kind of step."""
SERVER = """import socket, struct
(server := socket.socket(socket.AF_UNIX)).bind('/tmp/peer')
server.listen()
print('ready', flush=True)
while client := server.accept()[0]:
    client.send(b'%d' % struct.unpack('3i', client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])
"""
SENDER = """import ctypes, itertools, select, sys
for number in itertools.count():
    assert not ctypes.CDLL(None).sigqueue(int(sys.argv[1]), 40, number)
    if number == 200:
        print('ready', flush=True)
    if select.select([0], [], [], 0.002)[0]:
        sys.exit(print('done'))
"""
RAW_WRITE = """long write(long fd, long data, long size) {
    long result = 1;
    __asm__ volatile("syscall" : "+a"(result) : "D"(fd), "S"(data), "d"(size) : "rcx", "r11", "memory");
    return result;
}"""


def python(expression):
    """A step at home.  `copy(pid, fd)` duplicates a descriptor of that process, or of its deputy."""
    copy = "lambda pid, fd: ctypes.CDLL(None).syscall(438, os.pidfd_open(pid), fd, 0)"
    code = f"{IMPORTS}; path = '/tmp/PARENT'; copy = {copy}; sys.exit(not ({expression}))"
    return f"$ {PYTHON} -c {shlex.quote(code)}"


CHILD = "(child := os.fork()) or (libc.prctl(1, 9), signal.pause())"
TAKE_TERMINAL = "os.getsid(0) == os.getpid() or os.setsid(), fcntl.ioctl(ends[1], termios.TIOCSCTTY, 0)"
UNREAD = "fcntl.ioctl(9, termios.FIONREAD, bytes(4))[0]"
SEMAPHORE = "libc.sem_open(path[4:].encode(), os.O_CREAT, 0o600, 0)"
CASES = {
    "processors": ["(cpus := os.sched_getaffinity(0))", "os.sched_getaffinity(0) == cpus"],
    "timer-pause": [
        "signal.setitimer(0, 1000), (end := time.monotonic() + 1000)",
        "time.monotonic() + signal.getitimer(0)[0] < end + 0.001",
    ],
    "page-faults": [
        "[mmap.mmap(-1, 1 << 20).write(bytes(1 << 20)) for _ in range(200)]",
        "resource.getrusage(0).ru_minflt > 50000",
    ],
    "child-at-home": ["0", CHILD, "$ test -e /proc/ANSWER/fd/0"],
    "zombie-owner": [
        "(child := os.fork()) or os._exit(0), os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)",
        "os.waitid(os.P_PID, child, os.WEXITED).si_uid == os.getuid()",
    ],
    "vfork-pid": ["0", "shell('/tmp/vfork_pid') == '(0)'"],
    "all-processors": [
        "0",
        "os.sched_setaffinity(0, cpus := {min(os.sched_getaffinity(0))})",
        "$ migrate PID home",
        "os.sched_getaffinity(0) == cpus",
    ],
    "continued-report": [
        f"{CHILD}, os.kill(child, signal.SIGSTOP), os.waitpid(child, os.WUNTRACED), os.kill(child, signal.SIGCONT)",
        "os.waitpid(child, os.WCONTINUED | os.WNOHANG)[0] == child",
    ],
    "program-at-home": [
        "0",
        "os.system(f'cp /bin/sleep {path}')",
        "(child := os.fork()) or (libc.prctl(1, 9), os.execv(path, ['sleep', '99']))",
        "$ sleep 2; test /proc/ANSWER/exe -ef /tmp/PARENT",
    ],
    "limit-at-home": ["0", "resource.setrlimit(7, (777, 777))", "$ grep -qw 777 /proc/PID/limits"],
    "code-pages": ["0", "' r-xp 00000000 00:00 0 \\n' not in open('/proc/self/maps').read()"],
    "pipe-inode": ["(inode := os.fstat(1).st_ino)", "os.fstat(1).st_ino == inode"],
    "mount-id": [
        "(name := '/proc/self/fdinfo/%d' % os.open('/tmp', 0)), (info := open(name).read())",
        "open(name).read() == info",
    ],
    "unhooked-access": [
        "(code := mmap.mmap(-1, 8, mmap.MAP_PRIVATE, 7)).write(bytes.fromhex('b8150000000f05c3'))",  # access(2)
        "ctypes.CFUNCTYPE(ctypes.c_int)(ctypes.addressof(ctypes.c_char.from_buffer(code)))(b'/run/true', os.X_OK) < 0",
    ],
    "far-access-time": [
        "os.mkdir(name := '/dev/shm/PID'), os.utime(name, (1 << 40, 0))",
        "os.stat(name).st_atime == 1 << 40",
    ],
    "lock-holder": [
        "0",
        "fcntl.lockf(os.open(path, os.O_CREAT | os.O_RDWR), fcntl.LOCK_EX, 1, 1 << 30)",  # SQLite's pending byte
        python("struct.unpack('24xi4x', fcntl.fcntl(open('/tmp/PARENT'), fcntl.F_GETLK, bytes(32)))[0] == PID"),
    ],
    "removed-directory": [
        "os.mkdir(path), os.chdir(path), os.rmdir(path)",
        "os.readlink('/proc/self/cwd') == path + ' (deleted)'",
    ],
    "placed-access-time": [
        "parent os.mkdir(path), os.utime(path, (1000, 1000)), time.sleep(1.5)",
        "os.stat(path)",
        "$ ls /tmp/PARENT",
        "os.stat(path).st_atime > 1000",
    ],
    "javac-counters": [
        "0",
        "'PerfDisableSharedMem = false' in shell('javac -J-XX:+PrintFlagsFinal -version')",
    ],
    "selinux-label": ["0", "libc.getxattr(b'/tmp', b'security.selinux', 0, 0) and ctypes.get_errno() == errno.ENODATA"],
    "directory-read": [
        "0",
        "$ mkdir /tmp/PARENT && touch -a -d @1000 /tmp/PARENT && sleep 1.5",
        "any(os.path.exists(f'{path}/{number}') for number in range(500))",
        "$ test $(stat -c %X /tmp/PARENT) = 1000",
    ],
    "pipe-size": [
        "0",
        "fcntl.fcntl(0, fcntl.F_SETPIPE_SZ, 1 << 19)",
        python("fcntl.fcntl(copy(PID, 0), fcntl.F_GETPIPE_SZ) == 1 << 19"),
    ],
    "other-readers": [
        f"parent share((ends := os.pipe())[0]), os.write(ends[1], bytes(8192)), {SEMAPHORE}",
        SEMAPHORE,
        "struct.unpack('i', fcntl.ioctl(9, termios.FIONREAD, bytes(4)))[0] == 8192",
    ],
    "jobserver-token": [
        "parent os.mkfifo(path), os.write(os.open(path, os.O_RDWR), b'+'), "
        "os.putenv('MAKEFLAGS', '-j2 --jobserver-auth=fifo:' + path)",
        "(fd := os.open(path, os.O_RDWR | os.O_NONBLOCK))",
        "any(time.sleep(0.1) or libc.read(fd, ctypes.create_string_buffer(1), 1) == 1 for _ in range(20))",
    ],
    "terminal-modes": ["parent share(os.openpty()[1])", "0", "not termios.tcgetattr(9)[3] & 0o200000"],
    "typed-ahead": [
        f"parent share((ends := os.openpty())[1]), {TAKE_TERMINAL}, os.write(ends[0], b'a\\nb\\n')",
        "0",
        f"select.select([9], [], [], 30)[0] and {UNREAD} == 4",
    ],
    "terminal-number": [
        "(first := os.openpty()), (ends := os.openpty()), [*map(os.close, (*first, ends[0]))], "
        "(device := os.fstat(ends[1]).st_rdev)",
        "os.fstat(ends[1]).st_rdev == device",
    ],
    "peer-pid": [
        "(s := socket.socket(socket.AF_UNIX)).connect('/tmp/peer')",
        "select.select([s], [], [])",
        "$ migrate PID home",
        "struct.unpack('3i', s.getsockopt(1, socket.SO_PEERCRED, 12))[0] == SERVER",
    ],
    "socket-name": [
        "(s := socket.socket(socket.AF_UNIX)).bind(name := '/tmp/..' + path), s.connect('/tmp/peer'), s.recv(99)",
        "s.getsockname() == name",
    ],
    "unread-close": [
        "(s := socket.socket(socket.AF_UNIX)).connect('/tmp/peer'), s.recv(99)",
        "s.send(b'unread')",
        python("not (s := socket.socket(socket.AF_UNIX)).connect('/tmp/peer') and s.recv(99)"),
        "select.select([s], [], []) and s.getsockopt(1, socket.SO_ERROR) == 104",
    ],
    "edge-repeated": [
        "(poll := select.epoll()).register(os.eventfd(1), select.EPOLLIN | select.EPOLLET), poll.poll(0)",
        "not poll.poll(0)",
    ],
    "reserved-unit": [
        f"parent {SEMAPHORE}",
        f"setattr(libc.sem_open, 'restype', ctypes.c_long), (unit := ctypes.c_long({SEMAPHORE}))",
        "print(flush=True) or libc.sem_wait(unit)",
        "$ sleep 2; kill -STOP PID; until grep -q '^State:.T' /proc/PID/status; do sleep 0.1; done",
        python(
            "not setattr((libc := ctypes.CDLL(None)).sem_open, 'restype', ctypes.c_long) and "
            f"(unit := {SEMAPHORE}) and not libc.sem_post(ctypes.c_long(unit)) and "
            "all(time.sleep(0.01) or ctypes.c_int.from_address(unit).value for _ in range(200))"
        ),
    ],
}


NEEDS = {"javac-counters": ["javac"]}
PLACED = {"placed-access-time", "javac-counters", "jobserver-token"}
"""These start on the host instead of moving."""
NOT_AWAY_AT_THE_END = {
    "vfork-pid",
    "peer-pid",
    "all-processors",
    "lost-time",
    "closed-file",
    "spanning-mremap",
    "overtaking-signal",
}


class Trial:
    """One run of a case.  Unless it `is_away`, the process stays at home and has no helpers."""

    def __init__(self, lab, parent, server, *, is_away):
        (self.home, self.host), self.parent, self.is_away = lab.nodes.values(), parent, is_away
        self.pid = ask(parent, f"exec({PRELUDE!r}, globals()) or (path := '/tmp/{parent.pid}') and os.getpid()")
        self.names = {"PID": self.pid, "PARENT": str(parent.pid), "SERVER": str(server)}
        self.path = self.home.path_of(f"/tmp/{parent.pid}")

    def step(self, template):
        step = re.sub(r"\b(PID|PARENT|SERVER|ANSWER)\b", lambda found: self.names[found[0]], template)
        if step.startswith("$"):
            self.names["ANSWER"] = str(not self.home.run(["sh", "-c", step[1:]], check=False).returncode)
        else:
            self.names["ANSWER"] = ask(self.parent, step)
        return self.names["ANSWER"]

    def is_on_host(self):
        return self.home.path_of(f"/run/openmosix/away/{self.pid}").exists() or is_placed(self.home, self.pid)

    def move(self, to="2"):
        if self.is_away and not is_placed(self.home, self.pid):
            self.home.run(["migrate", self.pid, to])

    def kill(self):
        """Kill the process, and wait for its host.  It stays a zombie, so that its parent stays too."""
        self.step("$ kill -STOP PARENT; kill -9 PID")
        self.home.wait_for(lambda: ") Z " in self.home.path_of(f"/proc/{self.pid}/stat").read_text(), "its death")

    def until_no_guest(self):
        self.host.wait_for(lambda: not processes_named(self.host, "om-guest"), "the end of the guest shim")

    def until_no_shims(self):
        self.until_no_guest()
        self.home.wait_for(lambda: not processes_named(self.home, "om-home"), "the end of the home shim")

    @contextlib.contextmanager
    def stopped(self, node, helper):
        pids = processes_named(node, helper)
        assert pids or not self.is_away
        for pid in pids:
            send_signal(node, pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in pids:
                send_signal(node, pid, signal.SIGCONT)

    def without(self, node, helper, expression):
        """Prepare to evaluate `expression` while a helper is stopped.  Files tell of its start and its end."""
        self.step(f"print(flush=True) or (until(path), {expression}, os.mkdir(path + '/done'))[1]")
        self.path.with_suffix(".new").mkdir()
        self.path.with_suffix(".new").chmod(0o777)
        return self.stopped(node, helper)

    def let_go(self):
        self.path.with_suffix(".new").rename(self.path)

    def until_done(self):
        self.home.wait_for((self.path / "done").exists, "the end of the step")

    def always(self, attempt):
        """Whether a race never shows: in a few attempts at home, and in as many as it takes away."""
        return all(attempt(number) for number in range(1000 if self.is_away else 5))


def case(name, of_parent="0"):
    """For a case that is a function.  It moves the process itself, and returns what a last step would."""

    def add(function):
        CASES[name] = [f"parent {of_parent}", function]
        return function

    return add


@case("lost-time")
def lost_time(trial):
    trial.move()
    trial.step("all(iter(lambda: time.process_time() < 1, False))")
    trial.kill()
    return trial.step("$ awk '{ exit $14 + $15 < 90 }' /proc/PID/stat")


@case("closed-file")
def closed_file(trial):
    trial.move()
    trial.step("libc.flock(os.open(path, os.O_CREAT), 2)")
    with trial.stopped(trial.host, "om-guest"), trial.stopped(trial.home, "om-home"):  # or that would give up waiting
        trial.kill()
        return trial.step("$ flock -n /tmp/PARENT true")


@case("restarted-wait")
def restarted_wait(trial):
    """A mount hides the file.  The move comes 2 s into the wait; the timer stands still during it, as the wait does."""
    trial.home.run(["mount", "--bind", "/dev/null", f"/proc/{trial.pid}/task/{trial.pid}/sched"])
    wait = "signal.setitimer(0, 100), print(flush=True), select.poll().poll(5000), 100 - signal.getitimer(0)[0] < 6.5"
    with ThreadPoolExecutor(1) as thread, held(trial.home, "home-accepted") as reached:
        reached(thread.submit(trial.move).done)
        trial.step(f"({wait})[-1]")
        trial.step("$ sleep 2")
    return read_line(trial.parent)


@case("overtaking-signal")
def overtaking_signal(trial):
    trial.step("signal.pthread_sigmask(signal.SIG_BLOCK, [40])")
    values = "[info.si_status for info in iter(lambda: signal.sigtimedwait([40], 0), None)]"

    def are_in_order(_):
        trial.move()
        with start(trial.home, PYTHON, "-c", SENDER, trial.pid, user="om") as sender:
            trial.move("home")
            assert ask(sender, "stop") == "done"
        return trial.step(f"(values := {values}) == sorted(values)") == "True"

    return trial.always(are_in_order)


@case("inline-eintr")
def inline_eintr(trial):
    """The code is: mov eax, edx; syscall; ret.  Call 4 is stat(2)."""
    trial.step("(code := mmap.mmap(-1, 8, mmap.MAP_PRIVATE, 7)).write(bytes.fromhex('89d00f05c3'))")
    trial.step("(call := ctypes.CFUNCTYPE(ctypes.c_int)(ctypes.addressof(ctypes.c_char.from_buffer(code))))")
    trial.move()
    interrupted = "(tick_soon(), call(b'/', ctypes.create_string_buffer(144), 4), signal.setitimer(0, 0))[1]"
    with trial.without(trial.host, "om-guest", f"{interrupted} != -errno.EINTR"):
        trial.let_go()
        if trial.is_away:  # its mkdir(2), call 83, waits until the shim has passed on its output
            calls = partial(trial.host.path_of("/proc").glob, "[0-9]*/syscall")
            trial.host.wait_for(lambda: any(one.read_text().startswith("83 ") for one in calls()), "its mkdir")
    trial.until_done()
    return read_line(trial.parent)


@case("unhooked-outputs")
def unhooked_outputs(trial):
    trial.move()
    way = "moved" if trial.is_away else "home"
    command = ["env", "LD_PRELOAD=/tmp/libraw.so", "/tmp/alternating", "pipe", "pipe", way]
    return trial.always(lambda _: trial.home.run(command, user="om").stdout.startswith("0 wrong"))


@case("spanning-mremap")
def spanning_mremap(trial):
    start, half = int(trial.step("libc.mmap(0, 128 << 20, 3, 0x22, -1, 0)")), 64 << 20
    first, second = (f"ctypes.c_long({start + at})" for at in (0, half))
    trial.step(f"ctypes.memset({start}, 1, {half}), libc.munmap({second}, {half})")
    remap = f"libc.mmap({second}, 4096, 3, 0x32, -1, 0) and libc.mremap({first}, {half + 4096}, {half + 8192}, 1) != -1"
    if not trial.is_away:
        return trial.step(remap)
    with ThreadPoolExecutor(1) as thread, held(trial.home, "home-round") as reached:
        thread.submit(trial.move)
        reached()
        return trial.step(remap)


@case("library-store")
def library_store(trial):
    with trial.home.path_of(name := f"/dev/shm/{trial.pid}.so").open("w+b") as file:
        file.write(b"\x7fELF")
        file.truncate(4096)
        trial.move()
        trial.step(f"(fd := os.open({name!r}, 0))")
        with mmap.mmap(file.fileno(), 0) as memory:

            def is_seen(number):
                memory[4] = memory[4] ^ 1
                return trial.step("os.pread(fd, 1, 4)[0]") == str(memory[4])

            return trial.always(is_seen)


@pytest.fixture(scope="module")
def lab(run_label):
    """The host has one of home's two processors."""
    first, second = (sorted(os.sched_getaffinity(0)) * 2)[:2]
    cores = [f"{first},{second}", str(first)]
    with own_cluster(2, f"{run_label}-differences", start_daemon=False, cores=cores, real_time=True) as cluster:
        configure(home := cluster.nodes[1], PLACING)
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        stay(*cluster.nodes.values())
        shutil.copy(PROGRAMS / "recalled.py", home.path_of("/tmp"))
        shutil.copy("/usr/bin/true", home.path_of("/run"))
        subprocess.run(["gcc", "-o", home.path_of("/tmp/vfork_pid"), PROGRAMS / "vfork_pid.c"], check=True)
        library = home.path_of("/tmp/libraw.so")
        subprocess.run(["gcc", "-shared", "-o", library, "-xc", "-"], input=RAW_WRITE, text=True, check=True)
        subprocess.run(["gcc", "-o", home.path_of("/tmp/alternating"), PROGRAMS / "alternating.c"], check=True)
        yield cluster


@pytest.fixture(scope="module")
def server(lab):
    with start(lab.nodes[1], PYTHON, "-c", SERVER, user="om") as process:
        yield process.pid


def last_answer(lab, server, name, *, is_away):
    home, steps = lab.nodes[1], CASES[name]
    of_parent = steps[0].removeprefix("parent ") if steps[0].startswith("parent ") else ""
    if launcher := ["mosrun", "-2"] * (is_away and name in PLACED):
        wait_until_placing(home)
    command = PYTHON, "-c", PARENT, of_parent or "0", *launcher
    with start(home, *command, user="om") as parent:
        trial = Trial(lab, parent, server, is_away=is_away)
        try:
            assert is_placed(home, trial.pid) == bool(launcher)
            for number, step in enumerate(steps[bool(of_parent) :]):
                answer = str(step(trial)) if callable(step) else trial.step(step)
                if not number and not callable(step):
                    trial.move()
            assert name in NOT_AWAY_AT_THE_END or trial.is_on_host() == is_away
        finally:
            trial.step("$ kill -9 PID; kill -CONT PARENT")
        assert parent.wait(60) == 0
        return answer


@pytest.mark.parametrize("name", CASES)
def test_the_difference_shows(lab, server, name):
    require(*NEEDS.get(name, ()))
    assert [last_answer(lab, server, name, is_away=away) for away in (False, True)] == ["True", "False"]
