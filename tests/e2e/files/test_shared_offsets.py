"""Processes that share an offset, or append to one file, get the results that they would get at home."""

# ruff: noqa: F811 - the fixtures are imported

import contextlib
from collections.abc import Callable, Iterator

import pytest

from omlab.node import Node
from omlab.process import PIPE
from tests.e2e.conftest import PYTHON, ask
from tests.e2e.files.test_changes_at_home import AWAY, new_directory
from tests.e2e.placement.test_placed_jobs import USER, home, lab  # noqa: F401
from tests.support.clusters import ask as request

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
FAMILY = """
import os, sys
def serve(orders, answers):
    with open(orders) as lines:
        for line in lines:
            os.write(answers, f"{eval(line, globals())}\\n".encode())
    os._exit(0)
def fork(*launcher):
    global to_child, from_child
    (orders, to_child), (from_child, answers) = os.pipe(), os.pipe()
    if pid := os.fork():
        os.close(orders), os.close(answers)
        return pid
    os.close(to_child), os.close(from_child), os.close(ours)
    if not launcher:
        serve(orders, answers)
    for fd in range(64):
        if os.path.exists(f"/proc/self/fd/{fd}"):
            os.set_inheritable(fd, True)
    os.execlp(launcher[0], *launcher, *sys.orig_argv, str(orders), str(answers))
def child(line):
    os.write(to_child, f"{line}\\n".encode())
    return os.read(from_child, 4096).decode().strip()
if sys.argv[1:]:
    serve(*map(int, sys.argv[1:]))
orders, ours = os.dup(0), os.dup(1)
os.dup2(null := os.open(os.devnull, os.O_RDWR), 0), os.dup2(null, 1)
serve(orders, ours)
"""
Step = Callable[[str], str]


@contextlib.contextmanager
def family(home: Node, how: str, opening: str) -> Iterator[tuple[Step, Step, Callable[[], bool]]]:
    """A parent at home that has evaluated `opening`, and its child away.  The last function says if it still is."""
    with home.popen(["nomig", "mosrun", "-l", PYTHON, "-c", FAMILY], user=USER, stdin=PIPE, stdout=PIPE) as parent:
        ask(parent, f"os.chdir({new_directory(home, '/tmp')!r}), {opening}")
        pid = int(ask(parent, "fork('mosrun', '-2')" if how == "placed" else "fork()"))

        def child(line: str) -> str:
            return ask(parent, f"child({line!r})")

        def is_away() -> bool:
            return child("os.stat('/proc/self/ns/pid').st_ino") != ask(parent, "os.stat('/proc/self/ns/pid').st_ino")

        assert child("0") == "0"
        if how == "moved":
            request(home, "migrate", pid=pid, to=2)
        assert is_away()
        yield lambda line: ask(parent, line), child, is_away


def opening(fd: int, flags: str) -> str:
    return f"os.dup2(new := os.open('file', os.O_CREAT | {flags}, 0o666), {fd}), os.close(new)"


@pytest.mark.parametrize(("how", "fd"), [("moved", 0), ("placed", 20)])
def test_a_job_comes_home_before_it_uses_an_offset_that_its_parent_may_use(home: Node, how: str, fd: int) -> None:
    with family(home, how, opening(fd, "os.O_RDWR")) as (parent, child, is_away):
        parent(f"os.write({fd}, b'ab')")
        assert (child(f"os.pread({fd}, 9, 0)"), is_away()) == ("b'ab'", True)
        assert (child(f"os.write({fd}, b'c'), os.lseek({fd}, 0, 1)"), is_away()) == ("(1, 3)", False)
        assert parent(f"os.write({fd}, b'd'), open('file').read()") == "(1, 'abcd')"


RUNS = "import os, signal, subprocess as s; job = ['sh', 'job']; "


@pytest.mark.parametrize(
    ("parent", "stays_away"),
    [
        (["bash", "-c", "trap : EXIT; timeout 60 sh job; :"], True),
        ([PYTHON, "-c", RUNS + "s.Popen('cat', stdin=s.PIPE); s.run(job)"], True),
        ([PYTHON, "-c", RUNS + "signal.signal(signal.SIGUSR1, print); s.run(job)"], False),
        ([PYTHON, "-c", RUNS + "both = s.Popen('cat', stdin=s.PIPE), s.Popen(job); os.wait()"], False),
    ],
    ids=["shell", "Python", "signal handler", "other child"],
)
def test_an_offset_moves_only_if_no_ancestor_can_go_on_before_the_job_ends(
    home: Node, parent: list[str], stays_away: bool
) -> None:
    top = new_directory(home, "/tmp")
    home.path_of(f"{top}/job").write_text("migrate $$ 2; read word; echo $word; grep Seccomp: /proc/self/status")
    home.path_of(f"{top}/input").write_text("first\n")
    command = ["nomig", "mosrun", "-l", "sh", "-c", 'exec "$@" < input', "sh", *parent]
    said = home.run(command, user=USER, directory=top).stdout.split()
    assert said == ["first", "Seccomp:", "2" if stays_away else "0"]


def test_a_reopened_file_keeps_its_own_offset_in_a_return(home: Node) -> None:
    with family(home, "moved", opening(20, "os.O_RDWR")) as (parent, child, is_away):
        parent("os.write(20, b'abc')")
        assert (child(f"{opening(20, 'os.O_RDWR')}, os.read(20, 1)"), is_away()) == ("(20, None, b'a')", True)
        request(home, "migrate", pid=int(child("os.getpid()")), to="home")
        assert (child("os.read(20, 1)"), parent("os.lseek(20, 0, 1)")) == ("b'b'", "3")


@pytest.mark.parametrize("how", AWAY)
def test_the_offset_of_a_log_counts_the_bytes_of_all_writers(home: Node, how: str) -> None:
    logs = f"{opening(1, 'os.O_WRONLY')}, os.rename('file', 'log'), {opening(20, 'os.O_WRONLY | os.O_APPEND')}"
    with family(home, how, logs) as (parent, child, is_away):
        for fd in (1, 20):
            parent(f"os.write({fd}, b'ab')")
            assert child(f"os.lseek({fd}, 0, 1), os.write({fd}, b'c')") == "(2, 1)"
            assert parent(f"os.lseek({fd}, 0, 1), os.write({fd}, b'd')") == "(3, 1)"
        child("(own := os.open('file', os.O_WRONLY | os.O_APPEND))")
        parent("os.write(20, b'ef')")
        assert child("os.write(own, b'g'), os.lseek(own, 0, 1)") == "(1, 7)"
        assert is_away()
        assert (child("os.pwrite(1, b'x', 3), os.lseek(1, 0, 1)"), is_away()) == ("(1, 4)", False)
        assert parent("open('log').read()") == "abcx"


@pytest.mark.parametrize("how", AWAY)
def test_a_duplicate_of_a_log_has_the_same_offset(home: Node, how: str) -> None:
    with family(home, how, opening(1, "os.O_WRONLY")) as (parent, child, is_away):
        child("(copy := os.dup(1)), os.dup2(os.open(os.devnull, os.O_WRONLY), 1)")
        parent("os.write(1, b'ab')")
        assert child("os.write(copy, b'c'), os.lseek(copy, 0, 1)") == "(1, 3)"
        assert child("os.lseek(os.open('file', 0), 1, 0), os.lseek(os.open('other', os.O_CREAT | 1), 2, 0)") == "(1, 2)"
        assert is_away()
        assert (child("os.lseek(copy, 1, 0), os.write(copy, b'x')"), is_away()) == ("(1, 1)", False)
        assert parent("os.lseek(1, 0, 1), open('file').read()") == "(2, 'axc')"


def test_a_pwrite_to_a_duplicate_of_a_log_leaves_the_offset(home: Node) -> None:
    with family(home, "moved", opening(1, "os.O_WRONLY")) as (parent, child, is_away):
        child("os.write(copy := os.dup(1), b'ab')")
        assert (child("os.pwrite(copy, b'c', 2)"), is_away()) == ("1", False)
        assert parent("os.lseek(1, 0, 1), open('file').read()") == "(2, 'abc')"


@pytest.mark.parametrize(
    ("how", "flags", "write", "size"),
    [
        ("moved", "0", "os.write(1, bytes(1 << 20))", 1 << 20),
        ("placed", "os.O_APPEND", "os.write(1, bytes(1 << 20))", 1 << 20),
        ("moved", "0", "os.writev(1, [bytes(99) for _ in range(99)])", 99 * 99),
        ("moved", "0", "os.write(os.open('read', os.O_WRONLY | os.O_APPEND), bytes(5000))", 5000),
    ],
    ids=["log", "appended", "many buffers", "cached"],
)
def test_a_job_comes_home_before_a_write_that_would_be_torn(
    home: Node, how: str, flags: str, write: str, size: int
) -> None:
    with family(home, how, opening(1, f"os.O_WRONLY | {flags}")) as (parent, child, is_away):
        child("open('read', 'w').write('x'), (cached := open('read'))")
        assert (child("os.write(1, bytes(100_000))"), is_away()) == ("100000", True)
        assert (child(write), is_away()) == (str(size), False)
        assert parent("sum(map(os.path.getsize, ['file', 'read']))") == str(100_001 + size)


def test_a_child_that_is_forked_away_shares_the_offset_too(home: Node) -> None:
    with family(home, "moved", opening(7, "os.O_RDWR")) as (parent, child, is_away):
        parent("os.write(7, b'ab')")
        assert (child("os.system('printf c >&7')"), is_away()) == ("0", False)
        assert parent("os.write(7, b'd'), open('file').read()") == "(1, 'abcd')"
