"""What a worker does with an item, and how the test finds the items afterwards."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import functools
import multiprocessing
import os
import resource
import socket
import sqlite3
import subprocess
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

from . import partners, turns
from .tools import TOOLS, passing, preparing

_TABLE, _LOCK, _DATABASE = "shared/table", "shared/lock", "shared/items.db"
_PID_LOCKED = f"""
until ln -s $$ {_LOCK} 2>/dev/null; do
    owner=$(readlink {_LOCK}) && ! kill -0 $owner 2>/dev/null && [ "$(readlink {_LOCK})" = $owner ] && rm -f {_LOCK}
    sleep 0.05
done
{{ cat {_TABLE}; echo "$1"; }} > {_TABLE}.$$ && mv {_TABLE}.$$ {_TABLE}
rm -f {_LOCK}
"""
"""A child adds a row under a lock that names its PID, and that others break if they find no such process."""
_FOR_EVER_S = 3600
"""A worker whose host is cut off keeps its locks."""


def lines_of(pattern: str, top: Path) -> list[str]:
    return [line for path in top.glob(pattern) for line in path.read_text(errors="replace").splitlines()]


class Task(NamedTuple):
    do: Callable[[Path, bytes], object]
    """Takes the worker's own folder, and the item as a line."""
    found: Callable[[Path], list[str]] = functools.partial(lines_of, "workers/*/rows")
    """Takes the job's directory."""
    prepare: Callable[[], object] = lambda: None
    """Runs once, before any worker starts."""
    descriptors: tuple[int, ...] = ()
    """What `prepare` has opened, and the workers inherit."""
    needs_fork: bool = False
    """Whether they also inherit an object of Python.  The process at home then writes its own file instead."""


@functools.cache
def _kept_open(path: Path | str, mode: str) -> BinaryIO:
    return open(path, mode, buffering=0)


def _write_own_file(own: Path, line: bytes) -> None:
    _kept_open(own / "rows", "wb").write(line)


def _write_common_log(_: Path, line: bytes) -> None:
    """Without a lock, so that home holds the line until the next recovery point."""
    _kept_open(_TABLE, "ab").write(line)


def _open_shared_offset() -> None:
    with open(_TABLE, "x+b") as table:
        os.dup2(table.fileno(), turns.DESCRIPTOR)


def _write_at_shared_offset(_: Path, line: bytes) -> None:
    os.write(turns.DESCRIPTOR, line)


def _write_long_line(own: Path, line: bytes) -> None:
    """The padding is longer than a request of FUSE.  Another worker's line within it would spoil both."""
    _write_common_log(own, line[:1] + bytes(300_000) + line[1:])


def _unpadded_lines(top: Path) -> list[str]:
    return [line.replace("\0" * 300_000, "") for line in lines_of(_TABLE, top)]


def _appending(locked: Callable[[BinaryIO], contextlib.AbstractContextManager[None]]) -> Task:
    """The table is not open for appending, so only the lock keeps the rows apart."""

    def append(_: Path, line: bytes) -> None:
        with locked(table := _kept_open(_TABLE, "r+b")):
            table.seek(0, os.SEEK_END)
            table.write(line)

    return Task(append, functools.partial(lines_of, _TABLE), Path(_TABLE).touch)


@contextlib.contextmanager
def _kernel_lock(call: Callable[[BinaryIO, int], object], file: BinaryIO) -> Iterator[None]:
    call(file, fcntl.LOCK_EX)
    yield
    call(file, fcntl.LOCK_UN)


def _ofd_lock(file: BinaryIO, operation: int) -> None:
    kind = fcntl.F_WRLCK if operation == fcntl.LOCK_EX else fcntl.F_UNLCK
    fcntl.fcntl(file, fcntl.F_OFD_SETLKW, kind.to_bytes(32, "little"))  # a struct flock for the whole file


@contextlib.contextmanager
def _flock_of_another_file(_: object) -> Iterator[None]:
    with open(_LOCK, "ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@contextlib.contextmanager
def _flock_of_the_directory(_: object) -> Iterator[None]:
    directory = os.open(os.path.dirname(_LOCK), os.O_RDONLY)
    fcntl.flock(directory, fcntl.LOCK_EX)
    yield
    os.close(directory)


@contextlib.contextmanager
def _lock_file(_: object) -> Iterator[None]:
    while True:
        try:
            Path(_LOCK).touch(exist_ok=False)
            break
        except FileExistsError:
            time.sleep(0.05)
    yield
    os.unlink(_LOCK)


@contextlib.contextmanager
def _bound_address(family: int, _: object) -> Iterator[None]:
    """Jobs that happen to get the same address only wait for each other."""
    number = 20_000 + zlib.crc32(os.getcwdb()) % 10_000
    with socket.socket(family) as sock:
        while True:
            try:
                sock.bind(f"\0lock-{number}" if family == socket.AF_UNIX else ("127.0.0.1", number))
                break
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                time.sleep(0.05)
        yield


def _make_token() -> None:
    Path(_TABLE).touch()
    os.mkfifo(_LOCK)
    _kept_open(_LOCK, "r+b").write(b"+")


@contextlib.contextmanager
def _token_of_fifo(_: object) -> Iterator[None]:
    with open(_LOCK, "r+b", buffering=0) as tokens:
        token = tokens.read(1)
        yield
        tokens.write(token)


@functools.cache
def _semaphore() -> contextlib.AbstractContextManager[object]:
    return multiprocessing.get_context("fork").Lock()


def _limit_itself() -> None:
    """As `ulimit -t` does, and a program that holds keys."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_CPU, (_FOR_EVER_S, _FOR_EVER_S))
    ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)  # PR_SET_DUMPABLE


def _taking_turns(locked: Callable[[], contextlib.AbstractContextManager[object]], *, needs_fork: bool = False) -> Task:
    def prepare() -> None:
        turns.prepare()
        with locked():  # the first use makes the lock
            pass

    def take(_: Path, line: bytes) -> None:
        with locked():
            turns.take(line)

    def found(top: Path) -> list[str]:
        return lines_of(turns.ROWS, top) + lines_of("workers/*/rows", top)

    return Task(take, found, prepare, (turns.DESCRIPTOR,), needs_fork)


def _with_partner(do: Callable[[Path, bytes], object], prepare: Callable[[], None], *descriptors: int) -> Task:
    return Task(do, functools.partial(lines_of, partners.ROWS), prepare, descriptors)


def _at_terminal(have_typed: Callable[[bytes], None], *descriptors: int) -> Task:
    def ask(_: Path, line: bytes) -> None:
        with _flock_of_another_file(None):
            have_typed(line)

    return _with_partner(ask, partners.open_terminal, *descriptors)


def _under_pid_lock(_: Path, line: bytes) -> None:
    subprocess.run(["sh", "-c", _PID_LOCKED, "-", line.decode().rstrip("\n")], check=True)


def _rename_into_place(own: Path, line: bytes) -> None:
    rows, new = own / "rows", own / "new"
    new.write_bytes((rows.read_bytes() if rows.exists() else b"") + line)
    new.replace(rows)


def _through_temporary_file(own: Path, line: bytes) -> None:
    with tempfile.NamedTemporaryFile(delete=False) as file:
        file.write(line)
    time.sleep(0.1)  # so that events find it closed
    _write_own_file(own, Path(file.name).read_bytes())
    os.unlink(file.name)


def _through_unnamed_file(own: Path, line: bytes) -> None:
    """The file is read-only from the start, and gets its name when it is complete."""
    with open(os.open(own, os.O_TMPFILE | os.O_WRONLY, 0o444), "wb", buffering=0) as file:
        file.write(line)
        time.sleep(0.1)  # so that events find it open
        os.link(f"/proc/self/fd/{file.fileno()}", own / "linked", src_dir_fd=file.fileno(), follow_symlinks=True)
    _write_own_file(own, (own / "linked").read_bytes())
    (own / "linked").unlink()


def _through_program(own: Path, line: bytes, before_exec: Callable[[], None] | None = None) -> None:
    """Python uses vfork, unless it has something to do before the exec."""
    _write_own_file(own, subprocess.check_output(["echo", line.strip()], preexec_fn=before_exec))
    time.sleep(0.2)  # a start takes more CPU time than the other tasks


def _through_large_file(_: Path, line: bytes) -> None:
    """Each worker in turn changes the file, which is large enough for the host's cache."""
    with _flock_of_another_file(None), open(_TABLE, "r+b", buffering=0) as table:
        os.pwrite(table.fileno(), line, Path(_TABLE).read_bytes().index(0))
    Path(_TABLE).read_bytes()  # leaves this version in the host's cache


def _rows_of_large_file(top: Path) -> list[str]:
    return (top / _TABLE).read_text(errors="replace").rstrip("\0").splitlines()


def _inserting(journal_mode: str) -> Task:
    connection = functools.cache(lambda: sqlite3.connect(_DATABASE, _FOR_EVER_S, isolation_level=None))

    def prepare() -> None:
        with contextlib.closing(sqlite3.connect(_DATABASE)) as database:
            database.executescript(f"pragma journal_mode = {journal_mode}; create table items(name)")

    def insert(_: Path, line: bytes) -> None:
        connection().execute("insert into items values(?)", [line.decode().strip()])
        time.sleep(0.2)  # SQLite polls for its locks, so writers without pauses starve each other

    def found(top: Path) -> list[str]:
        with contextlib.closing(sqlite3.connect(top / _DATABASE)) as database:
            damage = [text for (text,) in database.execute("pragma integrity_check") if text != "ok"]
            return damage + [name for (name,) in database.execute("select name from items")]

    return Task(insert, found, prepare)


TASKS = {
    "own-file": Task(_write_own_file),
    "common-log": Task(_write_common_log, functools.partial(lines_of, _TABLE), Path(_TABLE).touch),
    "long-lines": Task(_write_long_line, _unpadded_lines, Path(_TABLE).touch),
    "shared-offset": Task(
        _write_at_shared_offset, functools.partial(lines_of, _TABLE), _open_shared_offset, (turns.DESCRIPTOR,)
    ),
    "lockf": _appending(functools.partial(_kernel_lock, fcntl.lockf)),
    "flock": _appending(functools.partial(_kernel_lock, fcntl.flock)),
    "ofd-lock": _appending(functools.partial(_kernel_lock, _ofd_lock)),
    "flock-beside": _appending(_flock_of_another_file),
    "flock-directory": _appending(_flock_of_the_directory),
    "lock-file": _appending(_lock_file),
    "pid-lock": Task(_under_pid_lock, functools.partial(lines_of, _TABLE), Path(_TABLE).touch),
    "bound-port": _appending(functools.partial(_bound_address, socket.AF_INET)),
    "abstract-name": _appending(functools.partial(_bound_address, socket.AF_UNIX)),
    "fifo-token": _appending(_token_of_fifo)._replace(prepare=_make_token),
    "large-file": Task(_through_large_file, _rows_of_large_file, lambda: Path(_TABLE).write_bytes(bytes(1 << 19))),
    "rename": Task(_rename_into_place),
    "sqlite": _inserting("delete"),
    "sqlite-wal": _inserting("wal"),
    "temporary": Task(_through_temporary_file),
    "unnamed-file": Task(_through_unnamed_file),
    "vfork-exec": Task(_through_program),
    "fork-exec": Task(functools.partial(_through_program, before_exec=os.setsid)),
    "limited-child": Task(functools.partial(_through_program, before_exec=_limit_itself)),
    "turns-by-flock": _taking_turns(functools.partial(_flock_of_another_file, None)),
    "turns-by-file": _taking_turns(functools.partial(_lock_file, None)),
    "turns-by-semaphore": _taking_turns(_semaphore, needs_fork=True),
    "printed-first": _with_partner(partners.print_then_write, partners.open_pipe, partners.DESCRIPTOR),
    "two-outputs": _with_partner(
        partners.write_to_two_outputs, partners.open_two_outputs, partners.DESCRIPTOR, partners.SECOND_DESCRIPTOR
    ),
    "announced-input": _with_partner(
        partners.take_announced_input, partners.open_announced_input, partners.DESCRIPTOR, partners.SECOND_DESCRIPTOR
    ),
    "answer-in-files": _with_partner(
        partners.take_answer_from_files, partners.open_answers_in_files, partners.DESCRIPTOR, partners.SECOND_DESCRIPTOR
    ),
    "growing-file": _with_partner(partners.read_back_in_threads, Path(partners.ROWS).touch),
    "slow-upload": _with_partner(partners.upload_row, partners.open_slow_server),
    "typed-input": _at_terminal(partners.have_typed, partners.DESCRIPTOR),
    "dev-tty": _at_terminal(partners.have_typed_by_name),
    "watch-folder": _with_partner(partners.drop_file, partners.watch_folder),
    **{name: Task(passing(tool, _write_own_file), prepare=preparing(tool)) for name, tool in TOOLS.items()},
}
