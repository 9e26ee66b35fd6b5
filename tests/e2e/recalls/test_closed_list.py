"""A call that the table of system calls does not allow away runs at home, and gives the result that it has there."""

import re

import pytest

from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.e2e.recalls.test_recall import where, why_it_came

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
CALLS = {
    "use Linux AIO": "checked(libc.syscall(206, 8, ctypes.byref(ctypes.c_long())))",
    "use a memory protection key": "checked(libc.syscall(330, 0, 1))",
    "use a kernel keyring": "checked(libc.syscall(250, 0, -4, 1))",
    "use Landlock": "checked(libc.syscall(444, 0, 0, 1))",
    "use an OFD lock": "checked(libc.fcntl(os.open('/tmp/recalled.py', 0), 37, bytes(32)))",
    "lock a directory or a special file": "checked(libc.flock(os.open('/tmp', 0), 2))",
    "limit its CPU time": "checked(libc.setrlimit(0, (ctypes.c_long * 2)(900, 900)))",
    "call system call 999": "checked(libc.syscall(999))",
    "call prctl with PR_SET_TSC": "checked(libc.prctl(26, 1, 0, 0, 0))",
    "call fcntl with F_GETLEASE": "checked(libc.fcntl(os.open('/tmp/recalled.py', 0), 1025))",
    "call getpgid on a process outside its tree": "os.getpgid(1)",
    "create a socket other than TCP, UDP or unix": "socket.socket(socket.AF_INET, socket.SOCK_RAW, 1)",
    "set IP_ADD_MEMBERSHIP on a socket": "socket.socket(2, 2).setsockopt(0, 35, bytes([239, 1, 2, 3, 127, 0, 0, 1]))",
}


@pytest.fixture
def process(home):
    started = start(home, PYTHON, "/tmp/recalled.py", user="om")
    yield started
    started.close()


@pytest.mark.parametrize("action", CALLS)
def test_the_call_runs_at_home(home, process, action):
    expected = home.run([PYTHON, "/tmp/recalled.py"], user="om", data=f"{CALLS[action]}\n".encode()).stdout.split()[1]
    migrate(home, process, 2)
    assert ask(process, CALLS[action]) == expected
    assert re.search(rf"because it was about to {re.escape(action)}( \(/\S+\))?\.", why_it_came(home, process))


def test_queries_and_hints_cause_no_recall(home, process):
    calls = (
        "libc.syscall(451, fd, bytes(16), (ctypes.c_long * 5)(), 0)",  # cachestat
        "libc.fcntl(fd, 1036, ctypes.byref(ctypes.c_long(2)))",  # F_SET_RW_HINT
        "libc.prctl(66, 0, 0, 0, 0)",  # PR_GET_MDWE
    )
    ask(process, "(fd := os.open(f'/tmp/hinted-{os.getpid()}', os.O_CREAT | os.O_RDWR))")
    expected = [ask(process, f"checked({call})") for call in calls]
    migrate(home, process, 2)
    assert [ask(process, f"checked({call})") for call in calls] == expected
    assert where(home, process) == 2


@pytest.mark.slow
def test_calls_within_the_tree_and_execs_run_away_undisturbed_by_signals(home, process):
    migrate(home, process, 2)
    assert ask(process, "os.getpgid(os.getpid()) == os.getpgid(0)") == "True"
    assert ask(process, "failed_execs(100)") == "0"
    assert where(home, process) == 2


def test_a_process_with_a_limit_on_its_cpu_time_stays(home, process):
    assert ask(process, "checked(libc.setrlimit(0, (ctypes.c_long * 2)(900, 900)))") == "0"
    refused = home.run(["migrate", str(process.pid), "2"], check=False)
    assert "a limit on its CPU time, which each node would count anew" in refused.stderr
    assert where(home, process) != 2


def test_a_lock_on_a_directory_excludes_others_until_it_is_released(home, process):
    def is_free():
        return home.run(["flock", "-n", folder, "true"], check=False).returncode == 0

    ask(process, f"os.mkdir({(folder := f'/tmp/locked-{process.pid}')!r}), (fd := os.open({folder!r}, 0))")
    migrate(home, process, 2)
    assert (ask(process, "libc.flock(fd, 2)"), is_free()) == ("0", False)
    assert "holds a lock on the directory" in home.run(["migrate", str(process.pid), "2"], check=False).stderr
    assert (ask(process, "libc.close(fd)"), is_free()) == ("0", True)
