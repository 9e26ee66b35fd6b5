"""Shows the differences of docs/differences.md.  When a case fails because its difference is gone, remove both.

A case is a list of steps, of which the last is true for a process that stays, and false for one that has moved after
the first.  A step is an expression for the process, or after "$" a command at home.  An optional step before all
others, after "parent", is an expression for its parent, which stays at home.
"""

import re
import shlex
import shutil

import pytest

from tests.e2e.conftest import PROGRAMS, PYTHON, ask, start
from tests.support.clusters import own_cluster, stay

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.slow]
IMPORTS = "import ctypes, fcntl, os, resource, select, socket, struct, sys, termios, time"
PARENT = f"""{IMPORTS}
def share(fd): os.dup2(fd if isinstance(fd, int) else fd.fileno(), 9)
path = f'/tmp/{{os.getpid()}}'
kept = eval(sys.argv[1])
if not (child := os.fork()):
    os.execv(sys.executable, [sys.executable, '/tmp/recalled.py'])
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


def python(expression):
    """A step at home.  `copy(pid, fd)` duplicates a descriptor of that process, or of its deputy."""
    copy = "lambda pid, fd: ctypes.CDLL(None).syscall(438, os.pidfd_open(pid), fd, 0)"
    code = f"{IMPORTS}; path = '/tmp/PARENT'; copy = {copy}; sys.exit(not ({expression}))"
    return f"$ {PYTHON} -c {shlex.quote(code)}"


CHILD = "(child := os.fork()) or (libc.prctl(1, 9), signal.pause())"
TAKE_TERMINAL = "os.getsid(0) == os.getpid() or os.setsid(), fcntl.ioctl(ends[1], termios.TIOCSCTTY, 0)"
UNREAD = "fcntl.ioctl(9, termios.FIONREAD, bytes(4))[0]"
CASES = {
    "other-process": ["0", "os.access('SERVER', 0, dir_fd=os.open('/proc', 0))"],
    "parent": [
        "(name := open('/proc/PARENT/status').readline().split())",
        "open('/proc/PARENT/status').readline().split() == name",
    ],
    "thread-mounts": ["0", "open('/proc/thread-self/mounts').read() == open('/proc/mounts').read()"],
    "sysctl-reread": ["0", "os.pread(fd := os.open('/proc/sys/kernel/random/uuid', 0), 99, 0) != os.pread(fd, 99, 0)"],
    "kernel-file-name": [
        "(fd := os.open(name := '/sys/kernel/uevent_seqnum', 0))",
        "os.readlink(f'/proc/self/fd/{fd}') == name",
    ],
    "timer-pause": [
        "signal.setitimer(0, 1000), (end := time.monotonic() + 1000)",
        "time.monotonic() + signal.getitimer(0)[0] < end + 0.001",
    ],
    "timer-overruns": [
        "signal.pthread_sigmask(0, [14]), libc.timer_create(1, None, ctypes.byref(timer := ctypes.c_long())), "
        "libc.timer_settime(timer, 0, struct.pack('4q', 0, 10**6, 0, 10**6), None), (began := time.monotonic()), "
        "time.sleep(0.5)",
        "(time.monotonic() - began) * 1000 - 5 < (signal.sigwait([14]) and libc.timer_getoverrun(timer))",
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
    "continued-report": [
        f"{CHILD}, os.kill(child, signal.SIGSTOP), os.waitpid(child, os.WUNTRACED), os.kill(child, signal.SIGCONT)",
        "os.waitpid(child, os.WCONTINUED | os.WNOHANG)[0] == child",
    ],
    "program-at-home": [
        "0",
        "os.execv('/bin/sh', ['sh', '-c', 'echo started; read line'])",
        "$ test /proc/PID/exe -ef /bin/sh",
    ],
    "limit-at-home": ["0", "resource.setrlimit(7, (777, 777))", "$ grep -qw 777 /proc/PID/limits"],
    "code-pages": ["0", "' r-xp 00000000 00:00 0 \\n' not in open('/proc/self/maps').read()"],
    "mdwe": ["checked(libc.prctl(65, 1, 0, 0, 0))", "libc.mmap(0, 4096, 7, 0x22, -1, 0) == -1"],
    "pipe-inode": ["(inode := os.fstat(1).st_ino)", "os.fstat(1).st_ino == inode"],
    "mount-id": [
        "(name := '/proc/self/fdinfo/%d' % os.open('/tmp', 0)), (info := open(name).read())",
        "open(name).read() == info",
    ],
    "noexec-library": ["0", "'cannot be preloaded' in shell('LD_PRELOAD=/run/libm.so.6 /bin/true')"],
    "execute-only": ["0", "$ install -m 711 /bin/true /tmp/PARENT", "shell(path) == '(0)'"],
    "far-access-time": [
        "os.mkdir(name := '/dev/shm/PID'), os.utime(name, (1 << 40, 0))",
        "os.stat(name).st_atime == 1 << 40",
    ],
    "log-offset": [
        "parent share(os.open(path, os.O_WRONLY | os.O_CREAT))",
        "os.write(9, b'a')",
        "os.write(9, b'b')",
        python("os.write(copy(PARENT, 9), b'home')"),
        "os.write(9, b'c') and os.lseek(9, 0, os.SEEK_CUR) == 7",
    ],
    "shared-offset": [
        "parent share(os.open('/tmp/recalled.py', 0))",
        "0",
        python(
            "(fd := copy(PARENT, 9)) and (os.fork() or (os.close(1), os.close(2), "
            "[time.sleep(0.1) for _ in iter(lambda: os.path.exists(path), True)], os.read(fd, 1), os.rmdir(path)))"
        ),
        "os.read(9, 2), os.mkdir(path), [time.sleep(0.1) for _ in iter(lambda: os.path.exists(path), False)], "
        "(offset := os.lseek(9, 0, os.SEEK_CUR))",
        "offset == 3",
    ],
    "directory-lock": ["0", "libc.flock(os.open('/tmp', 0), 2)", "$ ! flock -n /tmp true"],
    "closed-file": [
        "subprocess.run(['cp', '/bin/true', path]), (memory := mapped(path))",
        "memory.close()",
        "$ /tmp/PARENT",
    ],
    "removed-directory": [
        "os.mkdir(path), os.chdir(path), os.rmdir(path)",
        "os.readlink('/proc/self/cwd') == path + ' (deleted)'",
    ],
    "selinux-label": ["0", "libc.getxattr(b'/tmp', b'security.selinux', 0, 0) and ctypes.get_errno() == errno.ENODATA"],
    "directory-read": [
        "0",
        "$ mkdir /tmp/PARENT && touch -a -d @1000 /tmp/PARENT && sleep 1.5",
        "any(os.path.exists(f'{path}/{number}') for number in range(500))",
        "$ test $(stat -c %X /tmp/PARENT) = 1000",
    ],
    "close-event": [
        "os.open(path, os.O_WRONLY | os.O_CREAT), libc.inotify_add_watch(fd := libc.inotify_init(), path.encode(), 8)",
        "$ ! test -e /run/openmosix/away/PID || { migrate PID home && migrate PID 2; }",
        "not select.select([fd], [], [], 3)[0]",
    ],
    "pipe-size": [
        "0",
        "fcntl.fcntl(0, fcntl.F_SETPIPE_SZ, 1 << 19)",
        python("fcntl.fcntl(copy(PID, 0), fcntl.F_GETPIPE_SZ) == 1 << 19"),
    ],
    "other-readers": ["parent share((ends := os.pipe())[0]), os.write(ends[1], b'data')", "0", f"{UNREAD} == 4"],
    "fifo-without-reader": [
        "parent os.mkfifo(path), os.open(path, os.O_NONBLOCK)",
        "0",
        "libc.open(path.encode(), os.O_WRONLY | os.O_NONBLOCK | os.O_CREAT, 0) > 0",
    ],
    "terminal-modes": ["parent share(os.openpty()[1])", "0", "not termios.tcgetattr(9)[3] & 0o200000"],
    "typed-ahead": [
        f"parent share((ends := os.openpty())[1]), {TAKE_TERMINAL}, os.write(ends[0], b'a\\nb\\n')",
        "0",
        f"select.select([9], [], [], 30)[0] and {UNREAD} == 4",
    ],
    "no-terminal": [
        f"parent (ends := os.openpty()), {TAKE_TERMINAL}",
        "0",
        "libc.open(b'/dev/tty', 0) > 0",
    ],
    "terminal-number": [
        "(first := os.openpty()), (ends := os.openpty()), [*map(os.close, (*first, ends[0]))], "
        "(device := os.fstat(ends[1]).st_rdev)",
        "os.fstat(ends[1]).st_rdev == device",
    ],
    "peer-pid": ["0", "(s := socket.socket(socket.AF_UNIX)).connect('/tmp/peer') or int(s.recv(99)) == os.getpid()"],
    "seqpacket-listener": [
        "0",
        "(s := socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)).bind(path), s.listen()",
        python("not socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET).connect_ex(path)"),
    ],
    "socket-name": [
        "(s := socket.socket(socket.AF_UNIX)).bind(name := '/tmp/..' + path), s.connect('/tmp/peer'), s.recv(99)",
        "s.getsockname() == name",
    ],
    "abstract-address": [
        "parent (s := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind('\\0' + path), s",
        "0",
        "not socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).connect_ex('\\0' + path)",
    ],
    "port-after-bind": [
        "0",
        "(s := socket.socket()).bind(('', 20000 + PID))",
        f"$ ! {PYTHON} -c 'import socket; socket.socket().bind((\"\", 20000 + PID))'",
    ],
    "urgent-data": [
        "parent (s := socket.create_server(('', 20000 + os.getpid()))), os.dup2(s.fileno(), 9, False)",
        "0",
        "(s := socket.create_connection(('127.0.0.1', 20000 + PARENT))).send(b'!', socket.MSG_OOB)",
        python("select.select([], [], [socket.socket(fileno=copy(PARENT, 9)).accept()[0]], 3)[2]"),
    ],
    "socket-option": [
        "(s := socket.create_server(('', 0))), os.dup2(s.fileno(), 9)",
        "s.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)",
        python("socket.socket(fileno=copy(PID, 9)).getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)"),
    ],
    "shared-datagrams": [
        "parent (s := socket.socket(type=socket.SOCK_DGRAM)).bind(('', 20000 + os.getpid())), share(s)",
        "0",
        python("socket.socket(type=socket.SOCK_DGRAM).sendto(b'!', ('127.0.0.1', 20000 + PARENT))"),
        "bool(select.select([9], [], [], 3)[0])",
    ],
    "edge-repeated": [
        "(poll := select.epoll()).register(os.eventfd(1), select.EPOLLIN | select.EPOLLET), poll.poll(0)",
        "not poll.poll(0)",
    ],
    "system-v-at-home": [
        "(number := libc.semget(0, 1, 0o600)), libc.semop(number, struct.pack('3h', 0, 1, 0), 1)",
        "number",
        "$ tr -s ' ' </proc/sysvipc/sem | cut -d' ' -f3 | grep -qx ANSWER",
    ],
    "local-guest-proc": [
        "(device := os.stat('/proc').st_dev)",
        CHILD,
        "$ migrate PID home",
        "os.stat('/proc').st_dev == device",
    ],
}


@pytest.fixture(scope="module")
def home(run_label):
    with own_cluster(2, f"{run_label}-differences") as cluster:
        stay(*cluster.nodes.values())
        shutil.copy(PROGRAMS / "recalled.py", cluster.nodes[1].path_of("/tmp"))
        shutil.copy("/usr/lib/x86_64-linux-gnu/libm.so.6", cluster.nodes[1].path_of("/run"))
        yield cluster.nodes[1]


@pytest.fixture(scope="module")
def server(home):
    with start(home, PYTHON, "-c", SERVER, user="om") as process:
        yield process.pid


def last_answer(home, server, steps, *, is_moved):
    of_parent = steps[0].removeprefix("parent ") if steps[0].startswith("parent ") else ""
    with start(home, PYTHON, "-c", PARENT, of_parent or "0", user="om") as parent:
        pid = ask(parent, f"exec({IMPORTS!r}, globals()) or (path := '/tmp/{parent.pid}') and os.getpid()")
        names = {"PID": pid, "PARENT": str(parent.pid), "SERVER": str(server)}
        for number, template in enumerate(steps[bool(of_parent) :]):
            step = re.sub(r"\b(PID|PARENT|SERVER|ANSWER)\b", lambda found: names[found[0]], template)
            if step.startswith("$"):
                names["ANSWER"] = str(not home.run(["sh", "-c", step[1:]], check=False).returncode)
            else:
                names["ANSWER"] = ask(parent, step)
            if is_moved and not number:
                home.run(["migrate", pid, "2"])
        assert home.path_of(f"/run/openmosix/away/{pid}").exists() == is_moved
        home.run(["kill", "-9", pid])
        assert parent.wait(60) == 0
        return names["ANSWER"]


@pytest.mark.parametrize("name", CASES)
def test_the_difference_shows(home, server, name):
    assert [last_answer(home, server, CASES[name], is_moved=moved) for moved in (False, True)] == ["True", "False"]
