"""Every call that takes a path finds home's other processes in /proc, although a jail lacks them."""

import pytest

from migrated.core.syscall_table import LOOKUPS, TABLE
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, migrate, start
from tests.e2e.recalls.test_recall import where, why_it_came
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SETUP = """here, room = os.open('.', 0), ctypes.create_string_buffer(256)
open('file', 'w').close(), os.mkdir('folder'), os.symlink(os.fsdecode(there), 'link')
(server := socket.socket(socket.AF_UNIX)).bind('socket'), server.listen()
def call(name, *arguments):
    return getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments) >= 0 or ctypes.get_errno() != 2  # ENOENT
"""
"""`there` is this directory, by way of another process."""
ARGUMENTS = {
    "statfs": "there, room",
    "unlink": "b'link/file'",
    "rename": "b'file', there + b'new'",
    "symlinkat": "b'text', here, there + b'new'",
    "creat": "there + b'new', 0o600",
    "truncate": "there + b'file', ctypes.c_long()",
    "mkdir": "there + b'new', 0o700",
    "rmdir": "there + b'folder'",
    "mkfifo": "there + b'new', 0o600",
    "chmod": "there + b'file', 0o700",
    "chown": "there + b'file', -1, -1",
    "lchown": "there + b'file', -1, -1",
    "utime": "there + b'file', None",
    "setxattr": "there + b'file', b'user.a', b'b', 1, 0",
    "lgetxattr": "there + b'file', b'user.a', room, 9",
    "listxattr": "there + b'file', room, 99",
    "removexattr": "there + b'file', b'user.a'",
    "symlink": "b'text', there + b'new'",
    "link": "there + b'file', b'new'",
    "mkdirat": "here, there + b'new', 0o700",
    "unlinkat": "here, there + b'file', 0",
    "fchmodat": "here, there + b'file', 0o700, 0",
    "fchownat": "here, there + b'file', -1, -1, 0",
    "renameat2": "here, there + b'file', here, b'new', 1",
    "linkat": "here, b'file', here, there + b'new', 0",
    "execveat": "here, there + b'file', room, room, 0",
    "syscall": "437, here, there + b'file', bytes(24), 24",  # openat2
    "connect": "(client := socket.socket(socket.AF_UNIX)).fileno(), b'\\1\\0link/socket', 13",
}


def prepared(home, job, other):
    folder = home.run(["mktemp", "-d"], user="om").stdout.strip()
    for process in (job, other):
        ask(process, f"os.chdir({folder!r})")
    ask(job, f"there = b'/proc/{other.pid}/cwd/'; exec({SETUP!r})")
    migrate(home, job, 2)


@pytest.mark.parametrize("name", [*list(ARGUMENTS)[:4], *map(slow, list(ARGUMENTS)[4:])])
def test_a_call_on_another_process_is_made_at_home(home, name):
    evaluator = home, PYTHON, "/tmp/evaluator.py"
    with start(*evaluator, user="om") as other, start(*evaluator, user="om") as job:
        prepared(home, job, other)
        assert ask(job, f"call({name!r}, {ARGUMENTS[name]})") == "True"
        assert ask(job, IS_AWAY) == "False"
        assert "because it was about to" in why_it_came(home, job)


def test_a_name_that_home_lacks_too_causes_no_recall(home):
    """Each call is made through syscall(2), with the same missing path in each argument that takes one."""
    evaluator = home, PYTHON, "/tmp/evaluator.py"
    with start(*evaluator, user="om") as other, start(*evaluator, user="om") as job:
        prepared(home, job, other)
        for number, positions in LOOKUPS.items():
            arguments = ", ".join("b'/proc/4000000/x'" if at in positions else "0o700" for at in range(6))
            assert ask(job, f"libc.syscall({number}, {arguments})") == "-1", TABLE[number][0]
        assert where(home, job) == 2
