"""File locks across moves: which process holds them at home, and when."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start, tmp_on_disk
from tests.e2e.test_onward import where

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
disk = tmp_on_disk("overlay")


MAKE = """
import sqlite3
with sqlite3.connect("/tmp/counted.db") as database:
    database.execute("CREATE TABLE counter (value INTEGER)")
    database.execute("CREATE TABLE log (value INTEGER, text TEXT)")
    database.execute("INSERT INTO counter VALUES (0)")
"""
CHECK = """
import sqlite3
with sqlite3.connect("/tmp/counted.db") as database:
    for question in ("SELECT value FROM counter", "SELECT count(DISTINCT value) FROM log", "PRAGMA integrity_check"):
        print(*database.execute(question).fetchone())
"""


def test_three_nodes_update_a_database_concurrently(home: Node) -> None:
    home.run([PYTHON, "-c", MAKE])
    with ExitStack() as stack:
        command = [PYTHON, "/tmp/database.py", "/tmp/counted.db"]
        programs = [stack.enter_context(start(home, *command)) for _ in range(3)]
        migrate(home, programs[1], 2)
        migrate(home, programs[2], 3)
        migrate(home, programs[1], 3)
        migrate(home, programs[2], "home")
        assert where(home, programs[1].pid) == 3
        times = [int(ask(program, "stop")) for program in programs]
        assert [program.wait() for program in programs] == [0, 0, 0]
    assert min(times) > 0
    assert home.run([PYTHON, "-c", CHECK]).stdout.split() == [str(sum(times)), str(sum(times)), "ok"]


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


@pytest.mark.parametrize(("moved", "command"), [("holder", 5), ("asker", 5), ("asker", 36)])
def test_the_holder_of_a_record_lock_is_named(home: Node, moved: str, command: int) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py") as holder, start(home, PYTHON, "/tmp/evaluator.py") as asker:
        opened = f"import fcntl; file = open('/tmp/named-{holder.pid}', 'a')"
        migrate(home, holder if moved == "holder" else asker, 2)
        assert ask(holder, f"{opened}; fcntl.lockf(file, fcntl.LOCK_EX)") == "None"
        assert ask(asker, f"{opened}; {HOLDER.format('file', command)}") == str(holder.pid)
        migrate(home, holder, 3)
        assert ask(asker, HOLDER.format("file", command)) == str(holder.pid)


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
