"""Compilers that lock or map a file of their own stay on their host, and can still come home at any moment."""

# ruff: noqa: F811 - the fixtures are imported

import shlex

import pytest

from omlab.node import Node
from omlab.process import PIPE
from tests.e2e.conftest import PYTHON, ask, read_line
from tests.e2e.placement.test_placed_jobs import USER, home, jobs, lab, placed_shell, recalled, run_at_home, shell  # noqa: F401
from tests.e2e.placement.test_placed_recalls import new_directory
from tests.support.tiers import slow

COVERAGE = "echo 'int f(int a) { return a; }' > a.c; $on gcc --coverage -frandom-seed=1 -c a.c; cksum a.o a.gcno"
PROFILE = (
    "echo 'int main(int n) { return n > 5; }' > a.c; nomig gcc -O2 -fprofile-generate -c a.c; "
    "nomig gcc -fprofile-generate a.o; ./a.out; $on gcc -O2 -fprofile-use -Werror=missing-profile -c a.c; cksum a.o"
)
MODULES = (
    r"printf 'export module m;\nexport inline int f() { return 7; }\n' > m.cc; "
    r"printf 'import m;\nint main() { return f(); }\n' > u.cc; "
    "for file in m.cc u.cc; do $on g++ -std=c++20 -fmodules-ts -c $file; done; cksum m.o u.o"
)
JAVAC = "echo 'class A {}' > A.java; $on javac A.java; cksum A.class"
LOCKS = """
import fcntl, os, sys
fcntl.lockf(notes := open("a.gcno", "w"), fcntl.LOCK_EX)
print(os.getpid(), flush=True); input(); notes.close(); print("closed", flush=True); input()
"""
READS_PROFILE = """
import fcntl, os
profile = os.open("a.gcda", os.O_RDONLY); print(os.pread(profile, 9, 0).decode(), flush=True)
fcntl.lockf(profile, fcntl.LOCK_SH); print(os.pread(profile, 9, 0).decode(), flush=True); input()
"""
WRITES_PROFILE = """
import fcntl, os, sys
fcntl.lockf(profile := os.open(sys.argv[1], os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX); os.pwrite(profile, b"half", 0)
print("locked", flush=True); sys.stdin.read(); os.pwrite(profile, b"whole", 0)
"""
ASKS_FOR_HOLDER = """
import fcntl, struct, sys
kind, *_, pid = struct.unpack("hhqqi4x", fcntl.fcntl(open(sys.argv[1]), fcntl.F_GETLK, bytes(32)))
print("free" if kind == fcntl.F_UNLCK else pid)
"""
MAPS = """
import mmap, os
module = open("m.gcm~", "w+"); module.truncate(2); pages = mmap.mmap(module.fileno(), 2); pages[:1] = b"a"
print("mapped", flush=True); input(); pages[1:] = b"b"; pages.close(); print(open("m.gcm~").read())
"""
READS_CGROUP = """
import os
name = next(one for one in ("/sys/fs/cgroup/cpu.stat", "/sys/fs/cgroup/unified/cpu.stat") if os.path.exists(one))
before = open(name).read()
print("read", flush=True); input(); print(open(name).read() == before, flush=True); input()
"""
LIKE_GO = """
import contextlib, mmap, os
os.makedirs("go/telemetry/local"); open("_pkg_.a", "w").write("package")
with contextlib.suppress(OSError), open(os.path.abspath("go/telemetry/local/compile.v1.count"), "w+") as counters:
    counters.truncate(1); mmap.mmap(counters.fileno(), 1)
print(mmap.mmap(os.open("_pkg_.a", os.O_RDONLY), 0, prot=mmap.PROT_READ).read().decode(), flush=True); input()
"""
CONNECTS = """
import errno, socket
client = socket.socket(); client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
print(open("/proc/self/status").read().partition("Seccomp:")[2].split()[0])
print(errno.errorcode[client.connect_ex(("127.0.0.1", 1))], client.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))
"""


def python_named(home: Node, name: str, program: str) -> tuple[str, str]:
    """A new directory, and the command that runs `program` there as a compiler called `name`."""
    top = new_directory(home)
    home.run(["install", "-D", PYTHON, f"{top}/bin/{name}"])
    home.path_of(f"{top}/program.py").write_text(program)
    return top, f"cd {top}; bin/{name} -IS program.py"


@pytest.mark.parametrize(
    "script",
    [
        COVERAGE,
        PROFILE,
        MODULES,
        slow(JAVAC, needs=("javac",)),
    ],
    ids=["coverage", "profile", "modules", "javac"],
)
def test_it_stays_away_and_writes_the_same_files(home: Node, script: str) -> None:
    output = shell(home, f"for on in '' 'mosrun -2'; do rm -rf ./*; {script}; echo =; done")
    at_home, away, _ = output.split("=\n")
    assert at_home[0].isdigit()
    assert away == at_home


def test_the_lock_of_a_child_holds_at_home_and_comes_home_with_it(home: Node) -> None:
    top, command = python_named(home, "cc1", LOCKS)

    def holder() -> str:
        return home.run([PYTHON, "-ISc", ASKS_FOR_HOLDER, f"{top}/a.gcno"]).stdout.strip()

    with placed_shell(home) as process:
        child = ask(process, command)
        assert process.pid in jobs(home)
        assert holder() != "free"
        home.run(["migrate", str(process.pid), "home"])
        assert holder() == child
        assert ask(process, "") == "closed"
        assert holder() == "free"


def test_a_profile_is_read_only_when_its_writer_at_home_has_finished(home: Node) -> None:
    top, command = python_named(home, "cc1", READS_PROFILE)
    writes = [PYTHON, "-ISc", WRITES_PROFILE, f"{top}/a.gcda"]
    with home.popen(writes, user=USER, stdin=PIPE, stdout=PIPE) as writer, placed_shell(home) as process:
        assert read_line(writer) == "locked"
        assert ask(process, command) == "half"
        writer.stdin.close()
        assert read_line(process) == "whole"
        assert process.pid in jobs(home)


def test_a_module_that_is_half_written_comes_home(home: Node) -> None:
    with placed_shell(home) as process:
        assert ask(process, python_named(home, "cc1plus", MAPS)[1]) == "mapped"
        assert process.pid in jobs(home)
        home.run(["migrate", str(process.pid), "home"])
        assert ask(process, "") == "ab"


def test_the_compiler_of_go_maps_its_imports_away_and_does_without_its_counters(home: Node) -> None:
    with placed_shell(home) as process:
        assert ask(process, python_named(home, "pkg/tool/linux_amd64/compile", LIKE_GO)[1]) == "package"
        assert process.pid in jobs(home)


@pytest.mark.parametrize(("name", "is_same"), [("javac", "True"), ("java", "False")])
def test_only_javac_reads_a_file_of_a_cgroup_once(home: Node, name: str, is_same: str) -> None:
    with placed_shell(home) as process:
        assert ask(process, python_named(home, name, READS_CGROUP)[1]) == "read"
        home.run([PYTHON, "-ISc", "import time; all(iter(lambda: time.process_time() < 0.05, False))"])
        assert ask(process, "") == is_same
        assert process.pid in jobs(home)


def test_javac_comes_home_with_its_socket_when_it_uses_it(home: Node) -> None:
    script = f"away {shlex.quote(python_named(home, 'javac', CONNECTS)[1])}"
    assert recalled(home, script, "use the network") == "2\nECONNREFUSED 1\n"
