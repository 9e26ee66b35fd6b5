"""Locks taken through MFS exclude processes at home, wait for them, and end with their owner."""

import contextlib
import errno
import fcntl
import os
import signal
import socket
import sqlite3
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.core.file_locks import TO_THE_END
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.fuse_constants import LK_FLOCK, Opcode
from migrated.mfs.protocol.fuse_structs import LOCK_IN, REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import request
from migrated.mfs.server.export import Export
from migrated.mfs.server.locks import Locks
from tests.support.mfs_lab import AWAY, HOME, USER, as_user, eventually, in_lab, mounted
from tests.support.mfs_processes import fork_server

pytestmark = [pytest.mark.root, pytest.mark.fuse]

OFD_SETLK = 37
WHOLE = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0)
COUNT_UP = """
import sqlite3, sys
with sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None) as database:
    for _ in range(int(sys.argv[2])):
        database.execute("BEGIN IMMEDIATE" if len(sys.argv) > 3 else "BEGIN EXCLUSIVE")
        (value,) = database.execute("SELECT value FROM counter").fetchone()
        database.execute("UPDATE counter SET value = ?", (value + 1,))
        database.execute("INSERT INTO log VALUES (?, ?)", (value + 1, "x" * 500))
        database.execute("COMMIT")
"""


def free(path: Path, how: str = "flock") -> bool:
    """Whether another process could lock the file now."""
    with path.open("r+") as file:
        try:
            (fcntl.flock if how == "flock" else fcntl.lockf)(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            return False
        return True


@contextlib.contextmanager
def child(script: str, *arguments: object) -> Iterator[subprocess.Popen[bytes]]:
    """Run a Python program that prints a line when it is ready and exits at the end of its input."""
    words = [sys.executable, "-c", script, *map(str, arguments)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


HOLDS = """
import fcntl, sys
file = open(sys.argv[1], "r+")
(fcntl.flock if sys.argv[2] == "flock" else fcntl.lockf)(file, fcntl.LOCK_EX)
print("held", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("how", ["flock", "lockf"])
@pytest.mark.parametrize("user", [0, USER])
def test_each_side_keeps_the_other_out(tmp_path: Path, how: str, user: int) -> None:
    def work() -> None:
        (HOME / "file").touch(0o666)
        (HOME / "file").chmod(0o666)

        def compare() -> None:
            for mine, other in ((AWAY, HOME), (HOME, AWAY), (AWAY, AWAY)):
                with child(HOLDS, mine / "file", how) as holder:
                    assert holder.stdout is not None
                    assert holder.stdout.readline() == b"held\n"
                    assert not free(other / "file", how)
                    holder.kill()
                    eventually(lambda other=other: free(other / "file", how), "the end of its lock")  # type: ignore[misc]

        with mounted(user=user, locks=Locks()):
            as_user(user, compare) if user else compare()

    in_lab(tmp_path, work)


def test_a_wait_ends_with_the_lock_or_a_signal_and_blocks_no_other_request(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").touch()
        (HOME / "other").write_text("other")
        with mounted(locks=Locks()), child(HOLDS, HOME / "file", "flock") as holder:
            assert holder.stdout is not None
            assert holder.stdout.readline() == b"held\n"
            with child(HOLDS, AWAY / "file", "flock") as waiter:
                assert waiter.stdout is not None
                eventually(lambda: waits(waiter.pid), "its waiting")
                assert (AWAY / "other").read_text() == "other"
                with child(HOLDS, AWAY / "file", "lockf") as another:  # another kind of lock, so no conflict
                    assert another.stdout is not None
                    assert another.stdout.readline() == b"held\n"
                with child(HOLDS, AWAY / "file", "flock") as impatient:
                    eventually(lambda: waits(impatient.pid), "its waiting")
                    impatient.send_signal(signal.SIGTERM)
                    assert impatient.wait(20) == -signal.SIGTERM
                holder.kill()
                assert waiter.stdout.readline() == b"held\n"
                assert not free(HOME / "file")

    in_lab(tmp_path, work)


def test_home_sends_heartbeats_while_a_lock_request_waits(tmp_path: Path) -> None:
    """Without heartbeats, the host would give up on a home that has a reply outstanding."""

    def work() -> None:
        (HOME / "file").touch()
        ours, theirs = socket.socketpair()
        fork_server(theirs, Export(root=str(HOME)), ServerConfig(heartbeat_s=0.05), Locks())
        theirs.close()
        stream = ours.makefile("rwb")

        def hear() -> tuple[int, int, bytes]:
            length, error, unique = REPLY_HEADER.unpack(stream.read(REPLY_HEADER.size))
            return unique, error, stream.read(length - REPLY_HEADER.size)

        def ask(opcode: int, unique: int, node: int, body: bytes) -> bytes:
            stream.write(request(opcode, unique, node, body))
            stream.flush()
            return hear()[2] if opcode not in (Opcode.SETLKW, Opcode.INTERRUPT) else b""

        (node,) = struct.unpack_from("=Q", ask(Opcode.LOOKUP, 2, 1, b"file\0"))
        (handle,) = struct.unpack_from("=Q", ask(Opcode.OPEN, 4, node, struct.pack("=II", os.O_RDONLY, 0)))
        with (HOME / "file").open() as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            ask(Opcode.SETLKW, 6, node, LOCK_IN.pack(handle, 99, 0, TO_THE_END, fcntl.F_WRLCK, 1, LK_FLOCK))
            assert [hear() for _ in range(3)] == [(0, 0, b"")] * 3
            ask(Opcode.INTERRUPT, 7, 0, struct.pack("=Q", 6))
            while (said := hear()) == (0, 0, b""):
                pass
            assert said == (6, -errno.EINTR, b"")
        stream.close()
        ours.close()
        os.wait()

    in_lab(tmp_path, work)


def test_a_file_seems_unchanged_while_it_is_locked_for_writing(tmp_path: Path) -> None:
    """Otherwise the host's kernel would drop its cache of a database at each of the guest's own writes."""

    def work() -> None:
        (HOME / "file").write_text("before")
        options = ServerConfig(cache_s=0)  # no attribute caching
        with mounted(locks=Locks(), options=options), (AWAY / "file").open("r+b", buffering=0) as file:
            for lock in (fcntl.flock, fcntl.lockf):
                lock(file, fcntl.LOCK_EX)
                changed_ns = os.fstat(file.fileno()).st_mtime_ns
                os.utime(HOME / "file", ns=(0, 0))
                file.write(b"after")
                assert (AWAY / "file").stat().st_mtime_ns == os.fstat(file.fileno()).st_mtime_ns == changed_ns
                lock(file, fcntl.LOCK_UN)
                assert os.fstat(file.fileno()).st_mtime_ns == (HOME / "file").stat().st_mtime_ns != changed_ns
                lock(file, fcntl.LOCK_EX)
                os.fstat(file.fileno())
                lock(file, fcntl.LOCK_UN)  # the file is not accessed until it is locked again
                os.utime(HOME / "file", ns=(1, 1))
                lock(file, fcntl.LOCK_EX)
                assert os.fstat(file.fileno()).st_mtime_ns == 1
                lock(file, fcntl.LOCK_UN)

    in_lab(tmp_path, work)


def waits(pid: int) -> bool:
    """Whether the process is inside flock(2)."""
    return Path(f"/proc/{pid}/syscall").read_text().split()[0] == "73"


def test_record_locks_are_of_a_process_and_of_ranges(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").write_bytes(bytes(100))
        with mounted(locks=Locks()), (AWAY / "file").open("r+b") as file, (HOME / "file").open("r+b") as home:

            def home_gets(start: int, length: int) -> bool:
                try:
                    fcntl.lockf(home, fcntl.LOCK_EX | fcntl.LOCK_NB, length, start)
                except OSError:
                    return False
                fcntl.lockf(home, fcntl.LOCK_UN, length, start)
                return True

            fcntl.lockf(file, fcntl.LOCK_EX, 30, 10)
            fcntl.lockf(file, fcntl.LOCK_UN, 10, 20)
            assert [home_gets(start, 10) for start in (0, 10, 20, 30, 40)] == [True, False, True, False, True]
            if os.fork() == 0:  # a child does not inherit the locks
                try:
                    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 10)
                except OSError:
                    os._exit(7)
                os._exit(0)
            assert os.waitstatus_to_exitcode(os.wait()[1]) == 7
            found = fcntl.fcntl(home, fcntl.F_GETLK, WHOLE)
            assert struct.unpack("hhqqi4x", found)[:4] == (fcntl.F_WRLCK, 0, 10, 10)
            fcntl.lockf(home, fcntl.LOCK_SH, 5, 0)
            found = fcntl.fcntl(file, fcntl.F_GETLK, WHOLE)
            assert struct.unpack("hhqqi4x", found)[:4] == (fcntl.F_RDLCK, 0, 0, 5)
            with (AWAY / "file").open("r+b"):
                pass  # the process has closed a descriptor of the file: its locks are gone
            assert home_gets(10, 90)
            fcntl.fcntl(file, OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 50, 0, 0))
            with (AWAY / "file").open("r+b"):
                pass  # OFD locks survive this
            assert not home_gets(50, 1)
            file.close()
            eventually(lambda: home_gets(50, 1), "the end of the open file")

    in_lab(tmp_path, work)


def test_no_lock_outlives_the_connection(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").touch()
        with mounted(locks=Locks()) as lab:
            for how in ("flock", "lockf"):
                holder = child(HOLDS, AWAY / "file", how)
                assert holder.__enter__().stdout.readline() == b"held\n"  # type: ignore[union-attr]
            os.kill(lab.pump_pid, signal.SIGKILL)
            for how in ("flock", "lockf"):
                eventually(lambda how=how: free(HOME / "file", how), "the end of the lock")  # type: ignore[misc]
            os._exit(0)

    in_lab(tmp_path, work)


COUNT_IN_FILE = """
import fcntl, sys
from pathlib import Path
for _ in range(int(sys.argv[3])):
    with open(sys.argv[1]) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        Path(sys.argv[2]).write_text(str(int(Path(sys.argv[2]).read_text()) + 1).rjust(9))
"""


def test_a_lock_refreshes_other_files_too(tmp_path: Path) -> None:
    """Home and the guest increment a counter in a file of constant size, each under a lock on another file."""

    def work() -> None:
        (HOME / "lock").touch()
        (HOME / "count").write_text("0".rjust(9))
        with mounted(locks=Locks(), options=ServerConfig(ServerMode.BODY)):
            words = [sys.executable, "-c", COUNT_IN_FILE]
            places = (HOME, AWAY, AWAY)
            runs = [subprocess.Popen([*words, place / "lock", place / "count", "200"]) for place in places]
            assert [run.wait(90) for run in runs] == [0, 0, 0]
        assert int((HOME / "count").read_text()) == 600

    in_lab(tmp_path, work)


def test_a_lock_refreshes_a_file_whose_mtime_is_unchanged(tmp_path: Path) -> None:
    """File timestamps may be too coarse to reveal a change."""

    def work() -> None:
        (HOME / "file").write_text("old")
        times = (HOME / "file").stat()
        with mounted(locks=Locks()), (AWAY / "file").open() as file:
            assert file.read() == "old"
            (HOME / "file").write_text("new")
            os.utime(HOME / "file", ns=(times.st_atime_ns, times.st_mtime_ns))
            fcntl.flock(file, fcntl.LOCK_SH)
            file.seek(0)
            assert file.read() == "new"

    in_lab(tmp_path, work)


def test_two_sqlite_clients_lose_no_update(tmp_path: Path) -> None:
    """SQLite at home and away on one database: each must see what the other has written before it had the lock."""

    def work() -> None:
        with contextlib.closing(sqlite3.connect(HOME / "base")) as database:
            database.execute("CREATE TABLE counter (value INTEGER)")
            database.execute("CREATE TABLE log (value INTEGER, text TEXT)")
            database.execute("INSERT INTO counter VALUES (0)")
            database.commit()
        with mounted(locks=Locks()):
            words = [sys.executable, "-c", COUNT_UP]
            places = (HOME, AWAY, AWAY)
            runs = [subprocess.Popen([*words, place / "base", "60", *"x"[: n % 2]]) for n, place in enumerate(places)]
            assert [run.wait(90) for run in runs] == [0, 0, 0]
        with contextlib.closing(sqlite3.connect(HOME / "base")) as database:
            assert database.execute("SELECT value FROM counter").fetchone() == (180,)
            assert database.execute("SELECT count(DISTINCT value) FROM log").fetchone() == (180,)
            assert database.execute("PRAGMA integrity_check").fetchone() == ("ok",)

    in_lab(tmp_path, work)
