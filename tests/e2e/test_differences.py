"""Shows the differences of docs/differences.md.  When a case fails because its difference is gone, remove both."""

import shutil

import pytest

from tests.e2e.conftest import PROGRAMS, PYTHON, ask, start
from tests.support.clusters import own_cluster, stay

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.slow]
LISTEN = "(s := socket.socket(socket.AF_UNIX)).connect('/tmp/peer')"
CASES = {
    "other-process": ("0", "os.access('{server}', 0, dir_fd=os.open('/proc', 0))"),
    "parent": (
        "stat := open('/proc/%d/stat' % os.getppid()).read().split()[1]",
        "open('/proc/%d/stat' % os.getppid()).read().split()[1] == stat",
    ),
    "thread-mounts": ("0", "open('/proc/thread-self/mounts').read() == open('/proc/mounts').read()"),
    "sysctl-reread": ("0", "os.pread(fd := os.open('/proc/sys/kernel/random/uuid', 0), 99, 0) != os.pread(fd, 99, 0)"),
    "kernel-file-name": (
        "fd := os.open(path := '/sys/kernel/uevent_seqnum', 0)",
        "os.readlink(f'/proc/self/fd/{{fd}}') == path",
    ),
    "page-faults": (
        "[mmap.mmap(-1, 1 << 20).write(bytes(1 << 20)) for _ in range(200)]",
        "int(open('/proc/self/stat').read().split()[9]) > 50000",
    ),
    "zombie-owner": (
        "(child := os.fork()) or os._exit(0), os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)",
        "os.waitid(os.P_PID, child, os.WEXITED).si_uid == os.getuid()",
    ),
    "code-pages": ("0", "' r-xp 00000000 00:00 0 \\n' not in open('/proc/self/maps').read()"),
    "mdwe": ("checked(libc.prctl(65, 1, 0, 0, 0))", "libc.mmap(0, 4096, 7, 0x22, -1, 0) == -1"),
    "pipe-inode": ("inode := os.fstat(1).st_ino", "os.fstat(1).st_ino == inode"),
    "mount-id": (
        "(path := '/proc/self/fdinfo/%d' % os.open('/tmp', 0)), (info := open(path).read())",
        "open(path).read() == info",
    ),
    "noexec-library": ("0", "'cannot be preloaded' in shell('LD_PRELOAD=/run/libm.so.6 /bin/true')"),
    "removed-directory": (
        "os.mkdir(path := f'/tmp/{{os.getpid()}}'), os.chdir(path), os.rmdir(path)",
        "os.readlink('/proc/self/cwd') == path + ' (deleted)'",
    ),
    "selinux-label": ("0", "libc.getxattr(b'/tmp', b'security.selinux', 0, 0) and ctypes.get_errno() == errno.ENODATA"),
    "peer-pid": ("0", f"{LISTEN} or int(s.recv(99)) == os.getpid()"),
    "edge-repeated": (
        "(poll := select.epoll()).register(os.eventfd(1), select.EPOLLIN | select.EPOLLET), poll.poll(0)",
        "not poll.poll(0)",
    ),
}
"""Name -> what the process evaluates before the move, and then something that is true only if it has not moved."""
SEEN_FROM_HOME = {
    "child-at-home": ("0", "os.fork() or (libc.prctl(1, 9), signal.pause())", "test -e /proc/{answer}/fd/0"),
    "limit-at-home": ("0", "__import__('resource').setrlimit(7, (777, 777))", "grep -q 777 /proc/{pid}/limits"),
    "program-at-home": (
        "0",
        "os.execv('/bin/sh', ['sh', '-c', 'echo started; read line'])",
        "test /proc/{pid}/exe -ef /bin/sh",
    ),
    "directory-lock": ("0", "libc.flock(os.open('/tmp', 0), 2)", "! flock -n /tmp true"),
    "closed-file": (
        "subprocess.run(['cp', '/bin/true', path := f'/tmp/{{os.getpid()}}']), (fd := os.open(path, os.O_WRONLY))",
        "os.close(fd)",
        "/tmp/{pid}",
    ),
    "port-after-bind": (
        "0",
        "(s := socket.socket()).bind(('', 4711))",
        f"! {PYTHON} -c 'import socket; socket.socket().bind((\"\", 4711))'",
    ),
}
"""Name -> what it evaluates before the move and after it, and a command at home that succeeds only without the move."""
SERVER = """import socket, struct
(server := socket.socket(socket.AF_UNIX)).bind('/tmp/peer')
server.listen()
print('ready', flush=True)
while client := server.accept()[0]:
    client.send(b'%d' % struct.unpack('3i', client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])
"""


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


def answers(home, before, after, judge):
    """What `judge` says of the answer to `after`, for a process that stays and for one that moves after `before`."""
    found = []
    for is_moved in (False, True):
        with start(home, "sh", "-c", f"{PYTHON} /tmp/recalled.py; exit", user="om") as shell:
            pid = int(ask(shell, "os.getpid()"))
            assert ask(shell, f"({before}) and 0 or 1") == "1"
            if is_moved:
                home.run(["migrate", str(pid), "2"])
            found.append(judge(pid, ask(shell, after)))
            assert home.path_of(f"/run/openmosix/away/{pid}").exists() == is_moved
            home.run(["kill", "-9", str(pid)])
    return found


@pytest.mark.parametrize("name", CASES)
def test_the_process_sees_the_difference(home, server, name):
    before, after = (text.format(server=server) for text in CASES[name])
    assert answers(home, before, after, lambda _, answer: answer) == ["True", "False"]


@pytest.mark.parametrize("name", SEEN_FROM_HOME)
def test_home_sees_the_difference(home, name):
    before, after, command = SEEN_FROM_HOME[name]

    def succeeds(pid, answer):
        return not home.run(["sh", "-c", command.format(pid=pid, answer=answer)], user="om", check=False).returncode

    assert answers(home, before.format(), after, succeeds) == [True, False]
