"""File locks across moves: which process holds them at home, and when."""

from contextlib import ExitStack

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, migrate, read_line, start, tmp_on_disk
from tests.e2e.ipc.test_shared_descriptors import family
from tests.e2e.moves.test_onward import where
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
disk = tmp_on_disk("overlay")


EXECUTES = """
import functools, os, sqlite3, sys
connect = functools.cache(lambda name: sqlite3.connect(f"/tmp/{name}.db", 100, isolation_level=None))
print("ready", flush=True)
for name, statement in (line.split(None, 1) for line in sys.stdin):
    print(connect(name).execute(statement).fetchall(), "on", os.readlink("/mfs/here"), flush=True)
"""


def test_a_job_comes_home_before_it_competes_for_a_database(home: Node) -> None:
    with ExitStack() as stack:
        rival, writer, reader = (stack.enter_context(start(home, PYTHON, "-c", EXECUTES)) for _ in range(3))
        migrate(home, writer, 2)
        migrate(home, reader, 2)
        assert ask(writer, "alone CREATE TABLE t (n)") == "[] on 2"
        assert ask(rival, "common CREATE TABLE t (n)") == "[] on 1"
        assert ask(reader, "common SELECT * FROM t") == "[] on 2"
        assert ask(writer, "common INSERT INTO t VALUES (1)") == "[] on 1"
        ask(rival, "common BEGIN EXCLUSIVE")
        reader.stdin.write(b"common SELECT * FROM t\n")
        home.wait_for(lambda: where(home, reader.pid) == 0, "the reader's recall")
        ask(rival, "common COMMIT")
        assert read_line(reader) == "[(1,)] on 1"


def is_free(home: Node, path: str, how: str) -> bool:
    """Whether a process at home could lock the file now."""
    with start(home, PYTHON, "/tmp/locker.py") as other:
        answer = ask(other, f"{how} {path}")
        assert answer in ("done", "Resource temporarily unavailable")
        return answer == "done"


@pytest.mark.parametrize("how", ["flock", "lockf"])
def test_a_lock_taken_at_home_is_released_from_away(home: Node, how: str) -> None:
    kept, given = f"/tmp/kept-{how}", f"/tmp/given-{how}"
    for path in (kept, given):
        home.path_of(path).touch()
    with start(home, PYTHON, "/tmp/locker.py", kept, given) as process:
        for path in (kept, given):
            assert ask(process, f"{how} {path}") == "done"
        migrate(home, process, 2)
        assert not is_free(home, given, how)
        assert ask(process, f"give {given}") == "done"
        assert is_free(home, given, how)
        migrate(home, process, 3)
        assert not is_free(home, kept, how)
        migrate(home, process, "home")
        assert is_free(home, given, how)
        assert not is_free(home, kept, how)
        assert ask(process, f"give {kept}") == "done"
        assert is_free(home, kept, how)


@pytest.mark.parametrize("how", ["flock", "lockf"])
def test_a_lock_taken_away_survives_migrating_on_and_back(home: Node, how: str) -> None:
    kept, given, closed = (f"/tmp/{name}-away-{how}.gcda" for name in ("kept", "given", "closed"))
    for path in (kept, given, closed):
        home.path_of(path).touch()
    with start(home, PYTHON, "/tmp/locker.py") as process:
        migrate(home, process, 2)
        for path in (kept, given, closed):
            assert ask(process, f"{how} {path}") == "done"
        assert where(home, process.pid) == 2
        migrate(home, process, 3)
        for path in (kept, given, closed):
            assert not is_free(home, path, how)
        assert ask(process, f"give {given}") == "done"
        assert is_free(home, given, how)
        migrate(home, process, "home")
        for path in (kept, closed):
            assert not is_free(home, path, how)
        assert ask(process, f"close {closed}") == "done"
        assert is_free(home, closed, how)
        assert ask(process, f"give {kept}") == "done"
        assert is_free(home, kept, how)


def test_a_write_lock_on_one_byte_survives_migrating_back_and_out(home: Node) -> None:
    home.path_of("/tmp/new").touch()
    with start(home, PYTHON, "/tmp/locker.py") as process:
        migrate(home, process, 2)
        assert ask(process, "byte /tmp/new") == "done"
        assert where(home, process.pid) == 2
        migrate(home, process, "home")
        assert not is_free(home, "/tmp/new", "lockf")
        migrate(home, process, 3)
        assert not is_free(home, "/tmp/new", "lockf")
        assert ask(process, "close /tmp/new") == "done"
        assert is_free(home, "/tmp/new", "lockf")
        migrate(home, process, "home")


def test_a_lost_guest_leaves_no_lock(home: Node, cluster: Cluster) -> None:
    home.path_of("/tmp/lost.gcda").touch()
    with start(home, PYTHON, "/tmp/locker.py") as process:
        migrate(home, process, 2)
        assert ask(process, "lockf /tmp/lost.gcda") == "done"
        assert ask(process, "flock /tmp/lost.gcda") == "done"
        _kill(process)
        for how in ("lockf", "flock"):
            home.wait_for(lambda how=how: is_free(home, "/tmp/lost.gcda", how), "the end of the lock")


HOLDER = "struct.unpack('hhqqi4x', fcntl.fcntl({}, {}, struct.pack('hhqqi4x', fcntl.F_WRLCK, 0, 0, 0, 0)))[4]"
"""For an open file, and F_GETLK or F_OFD_GETLK."""


@pytest.mark.parametrize(("moved", "command"), [("holder", 5), ("asker", 5), slow("asker", 36)])
def test_the_holder_of_a_record_lock_is_named(home: Node, moved: str, command: int) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py") as holder, start(home, PYTHON, "/tmp/evaluator.py") as asker:
        opened = f"import fcntl; file = open('/tmp/named-{holder.pid}', 'a')"
        migrate(home, holder if moved == "holder" else asker, 2)
        assert ask(holder, f"{opened}; fcntl.lockf(file, fcntl.LOCK_EX)") == "None"
        assert ask(asker, f"{opened}; {HOLDER.format('file', command)}") == str(holder.pid)
        assert ask(holder, IS_AWAY) == str(moved == "holder")
        migrate(home, holder, 3)
        assert ask(asker, HOLDER.format("file", command)) == str(holder.pid)


@pytest.mark.parametrize(
    ("at_home", "away"),
    [
        ("0", "fcntl.lockf(file := open(path), fcntl.LOCK_SH)"),
        ("file = open(path, 'r+'); lock()", "file.close(); file = open(path, 'r+'); lock()"),
        ("file = open('/etc/passwd'); file.seek(2)", "file.close(); file = open(path, 'a'); lock()"),
        slow("file = open(path, 'r+')", "file.close(); fcntl.lockf(file := open(path), fcntl.LOCK_SH)"),
        slow("0", "fcntl.lockf(file := open(path, 'r+'), fcntl.LOCK_SH); lock(); os.dup(file.fileno())"),
        slow("0", "file = open(path, 'r+'); lock(); os.rename(path, path + '.new')"),
        slow("0", "file = open(path, 'r+'); lock(); os.unlink(path)"),
        slow("0", "file = open(path, 'r+'); libc.mmap(0, 4, 3, 1, file.fileno(), 0); lock()"),
    ],
)
def test_a_record_lock_is_taken_without_a_recall_and_comes_home(home: Node, at_home: str, away: str) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job, start(home, PYTHON, "/tmp/evaluator.py") as asker:
        set_up = f"import fcntl; path = '/tmp/record-{job.pid}'; lock = lambda: fcntl.lockf(file, fcntl.LOCK_EX, 3)"
        state = "os.lseek(file.fileno(), 0, 1), os.get_blocking(file.fileno()), os.get_inheritable(file.fileno())"
        assert ask(job, f"{set_up}; open(path, 'w').write('data'); {at_home}; 0") == "0"
        ask(asker, f"{set_up}; place = os.open(path, os.O_PATH) if {'mmap' not in away} else 0; 0")
        holder = HOLDER.format("open(f'/proc/self/fd/{place}' if place else path)", 5)
        migrate(home, job, 2)
        assert ask(job, f"{away}; os.lseek(file.fileno(), 2, 0); {IS_AWAY}") == "True"
        assert ask(asker, holder) == str(job.pid)
        if "mmap" not in away:  # otherwise the asker's open has recalled it
            migrate(home, job, "home")
        assert (ask(job, f"{state}, {IS_AWAY}"), ask(asker, holder)) == ("(2, True, False, False)", str(job.pid))
        assert (ask(job, "file.close()"), ask(asker, holder)) == ("None", "0")


def test_a_lock_on_a_log_that_the_parent_shares_survives_the_return(home: Node) -> None:
    with family(home, "pipe", "import fcntl; log = open('/tmp/locked-log', 'wb', 0); log.write(b'a')") as job:
        assert not job.move("2")
        assert job.ask(f"fcntl.lockf(log, fcntl.LOCK_EX); log.write(b'b'); {IS_AWAY}") == "True"
        assert not job.move("home")
        assert not is_free(home, "/tmp/locked-log", "lockf")
        job.leave("log.write(b'c')")
        assert job.ask("log.write(b'd'); open(log.name).read()") == "abcd"


def test_two_nodes_count_under_a_record_lock(home: Node) -> None:
    step = "fcntl.lockf(fd := os.open('/tmp/count', os.O_RDWR), 2), os.pwrite(fd, b'%d' % (int(os.read(fd, 9)) + 1), 0)"
    home.path_of("/tmp/count").write_text("0")
    with start(home, PYTHON, "/tmp/evaluator.py") as one, start(home, PYTHON, "/tmp/evaluator.py") as other:
        migrate(home, one, 2)
        migrate(home, other, 3)
        for job in (one, other):
            ask(job, f"import fcntl; print(flush=True); [({step}, os.close(fd)) for _ in range(30)]; {IS_AWAY}")
        assert (read_line(one), read_line(other), home.path_of("/tmp/count").read_text()) == ("True", "True", "60")
        assert "/tmp/count" not in home.run(["ls", "-l", f"/proc/{one.pid}/fd"]).stdout


def test_a_deadlock_with_a_process_that_is_away_is_reported(home: Node) -> None:
    lock = "fcntl.lockf(file, fcntl.LOCK_EX, 1, {})".format
    with start(home, PYTHON, "/tmp/evaluator.py") as job, start(home, PYTHON, "/tmp/evaluator.py") as other:
        migrate(home, job, 2)
        for byte, process in enumerate((job, other)):
            assert ask(process, f"import fcntl; file = open('/tmp/deadlock', 'a'); {lock(byte)}") == "None"
        ask(other, f"print(flush=True); {lock(0)}")
        home.wait_for(lambda: home.path_of(f"/proc/{other.pid}/syscall").read_text().startswith("72 "), "its fcntl")
        assert ask(job, lock(1)) == "[Errno 35] Resource deadlock avoided"


def test_a_child_that_was_forked_away_is_named_as_the_holder(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py") as job:
        migrate(home, job, 2)
        ask(job, "import fcntl; file, (ours, its) = open('/tmp/named-child', 'a'), socket.socketpair(); 0")
        child = "fcntl.lockf(file, fcntl.LOCK_EX), ours.close(), its.send(b'x'), its.recv(1), os._exit(0)"
        pid = ask(job, f"child = os.fork() or ({child}); ours.recv(1); child")
        assert ask(job, HOLDER.format("file", 5)) == pid


def _kill(process: NodeProcess) -> None:
    process.send_signal(9)
    process.wait()
