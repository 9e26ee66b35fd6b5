"""Tasks in which a worker deals with a partner at home: the reader of its output, a typist, or a watcher of files.

Whatever is not as it should be is said on the standard error.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import functools
import os
import select
import signal
import socket
import struct
import sys
import termios
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

DESCRIPTOR, SECOND_DESCRIPTOR, ROWS = 9, 8, "shared/rows"
_DROPPED, _QUESTION = Path("shared/dropped"), b"type "
_BOARD, _BOARD_BYTES = Path("shared/board"), 1 << 18
_PORT, _UPLOAD_BYTES = Path("shared/port"), 5 << 20
_IN_CLOSE_WRITE, _PR_SET_PDEATHSIG = 8, 1
_EVENT = struct.Struct("=12xI")
_heard = bytearray()


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _add_row(line: bytes) -> None:
    with open(ROWS, "ab") as rows:
        rows.write(line)


def _start_partner(serve: Callable[[int], None], fd: int) -> None:
    """It alone keeps `fd`, and ends with the job."""
    if not os.fork():
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        serve(fd)
    os.close(fd)


def open_pipe() -> None:
    """This process keeps the read end open, and never reads."""
    Path(ROWS).touch()
    os.dup2(writer := os.pipe()[1], DESCRIPTOR)
    os.close(writer)


@functools.cache
def _read_end() -> int:
    return os.open(f"/proc/self/fd/{DESCRIPTOR}", os.O_RDONLY | os.O_NONBLOCK)


def print_then_write(own: Path, line: bytes) -> None:
    """The worker at home checks that each row has been printed before, and once."""
    os.write(DESCRIPTOR, line)
    _add_row(line)
    if own.name == "home":
        rows = Path(ROWS).read_bytes().splitlines()
        with contextlib.suppress(BlockingIOError):
            while True:
                _heard.extend(os.read(_read_end(), 1 << 16))
        printed = bytes(_heard).splitlines()
        if wrong := [row for row in rows if printed.count(row) != 1]:
            _say(f"rows that were not printed once before: {wrong}")


def open_two_outputs() -> None:
    """A partner reads the rows from a pipe, and expects each to have been announced at a socket before."""
    Path(ROWS).touch()
    (rows, writer), (announced, sender) = os.pipe(), socket.socketpair()
    _start_partner(functools.partial(_take_announced, announced), rows)
    os.dup2(writer, DESCRIPTOR)
    os.dup2(sender.fileno(), SECOND_DESCRIPTOR)
    os.close(writer)
    for end in (announced, sender):
        end.close()


def _take_announced(announced: socket.socket, fd: int) -> None:
    with open(fd, "rb") as rows:
        for line in rows:
            with contextlib.suppress(BlockingIOError):
                _heard.extend(announced.recv(1 << 16, socket.MSG_DONTWAIT))
            if line not in _heard.splitlines(keepends=True):
                _say(f"{line!r} has overtaken its announcement")
            if not line.startswith(b"#"):
                _add_row(line)


def write_to_two_outputs(_: Path, line: bytes) -> None:
    """The row is the last of a few lines, so that both outputs are used in quick turns."""
    for one in (*(b"#%d %s" % (number, line) for number in range(3)), line):
        os.write(SECOND_DESCRIPTOR, one)
        os.write(DESCRIPTOR, one)
    while line not in Path(ROWS).read_bytes().splitlines(keepends=True):
        time.sleep(0.05)


def _open_dialogue(answer: Callable[[int, int], None]) -> None:
    """A partner reads questions from one pipe, and answers through another."""
    Path(ROWS).touch()
    _DROPPED.mkdir()
    (questions, asking), (answers, answering) = os.pipe(), os.pipe()
    _start_partner(functools.partial(answer, answering), questions)
    os.dup2(asking, DESCRIPTOR)
    os.dup2(answers, SECOND_DESCRIPTOR)
    for fd in (asking, answers, answering):
        os.close(fd)


def open_announced_input() -> None:
    """A partner sends each line back, and then makes a file with that name."""
    _open_dialogue(_answer_and_announce)


def _answer_and_announce(answering: int, fd: int) -> None:
    with open(fd, "rb") as questions:
        for line in questions:
            os.write(answering, line)
            (_DROPPED / line.decode().strip()).touch()


def take_announced_input(_: Path, line: bytes) -> None:
    with open(ROWS, "ab") as rows:
        fcntl.flock(rows, fcntl.LOCK_EX)
        os.write(DESCRIPTOR, line)
        while not (_DROPPED / line.decode().strip()).exists():
            time.sleep(0.001)
        if not select.select([SECOND_DESCRIPTOR], [], [], 0)[0]:
            _say(f"the announcement of {line!r} has overtaken it")
        rows.write(os.read(SECOND_DESCRIPTOR, len(line)))


def open_answers_in_files() -> None:
    """A partner puts each line at the end of a large file, and makes a name.  It answers with that directory's time."""
    _BOARD.write_bytes(bytes(_BOARD_BYTES))
    _open_dialogue(_answer_in_files)


def _answer_in_files(answering: int, fd: int) -> None:
    with open(fd, "rb") as questions, _BOARD.open("r+b") as board:
        for line in questions:
            os.pwrite(board.fileno(), line, _BOARD_BYTES - len(line))
            (_DROPPED / line.decode().strip()).touch()
            os.write(answering, b"%20d" % _DROPPED.stat().st_mtime_ns)


def take_answer_from_files(_: Path, line: bytes) -> None:
    """It never enters the directory, and reads the file while another thread asks for its attributes."""
    with open(ROWS, "ab") as rows, _BOARD.open("rb", 0) as board, ThreadPoolExecutor(1) as thread:
        fcntl.flock(rows, fcntl.LOCK_EX)
        board.read(), _DROPPED.stat()
        asking = thread.map(os.fstat, [board.fileno()] * 50)
        os.write(DESCRIPTOR, line)
        if int(os.read(SECOND_DESCRIPTOR, 20)) != _DROPPED.stat().st_mtime_ns:
            _say(f"the directory has an old time after {line!r}")
        rows.write(os.pread(board.fileno(), len(line), _BOARD_BYTES - len(line)))
        list(asking)


def read_back_in_threads(_: Path, line: bytes) -> None:
    """The other workers make the file grow meanwhile, and change its times."""
    _add_row(line)
    os.utime(ROWS)
    with ThreadPoolExecutor(2) as threads:
        for rows in threads.map(Path.read_bytes, [Path(ROWS)] * 4):
            if line not in rows or b"\0" in rows:
                _say(f"a thread has read old rows after {line!r}")


def open_slow_server() -> None:
    """A partner takes one upload at a time, with a row at its end."""
    Path(ROWS).touch()
    server = socket.create_server(("127.0.0.1", 0))
    _PORT.write_text(str(server.getsockname()[1]))
    _start_partner(_take_uploads, server.detach())


def _take_uploads(fd: int) -> None:
    server = socket.socket(fileno=fd)
    while True:
        with server.accept()[0] as client, client.makefile("rb") as upload:
            time.sleep(0.2)
            if len(data := upload.read()) > _UPLOAD_BYTES:
                _add_row(data[_UPLOAD_BYTES:])
            else:
                _say(f"an upload has ended after {len(data)} bytes")


def upload_row(_: Path, line: bytes) -> None:
    """Away, it closes the connection while the proxy still holds some of the data."""
    with socket.create_connection(("127.0.0.1", int(_PORT.read_text()))) as connection:
        connection.sendall(bytes(_UPLOAD_BYTES) + line)
    while line not in Path(ROWS).read_bytes().splitlines(keepends=True):
        time.sleep(0.05)


def open_terminal() -> None:
    """It becomes the job's controlling terminal.  Its typist types what a worker asks for."""
    master, slave = os.openpty()
    modes = termios.tcgetattr(slave)
    modes[1] &= ~termios.OPOST
    modes[3] &= ~termios.ECHO
    termios.tcsetattr(slave, termios.TCSANOW, modes)
    _start_partner(_type_answers, master)
    if os.getsid(0) != os.getpid():
        os.setsid()
    fcntl.ioctl(slave, termios.TIOCSCTTY, 0)
    os.dup2(slave, DESCRIPTOR)
    os.close(slave)


def _type_answers(master: int) -> None:
    with open(master, "rb") as screen:
        for line in screen:
            if line.startswith(_QUESTION):  # openMosix prints its notices there too
                os.write(master, line.removeprefix(_QUESTION))


def have_typed(line: bytes, terminal: int = DESCRIPTOR) -> None:
    """Call it under a lock."""
    os.write(terminal, _QUESTION + line)
    while (typed := os.read(terminal, 4096)) != line:
        _say(f"{typed!r} was typed instead of {line!r}")
        if not typed:
            sys.exit(1)
    _add_row(typed)


def have_typed_by_name(line: bytes) -> None:
    with open("/dev/tty", "r+b", buffering=0) as terminal:
        have_typed(line, terminal.fileno())


def watch_folder() -> None:
    """The watcher takes each file that is closed there."""
    _DROPPED.mkdir()
    libc = ctypes.CDLL(None)
    if libc.inotify_add_watch(events := libc.inotify_init(), bytes(_DROPPED), _IN_CLOSE_WRITE) < 0:
        sys.exit("the folder cannot be watched")
    _start_partner(_take_files, events)


def _take_files(fd: int) -> None:
    with open(fd, "rb") as events:
        while True:
            (length,) = _EVENT.unpack(events.read(_EVENT.size))
            path = _DROPPED / os.fsdecode(events.read(length).rstrip(b"\0"))
            if path.exists() and (line := path.read_bytes()).endswith(b"\n"):
                _add_row(line)
                path.unlink()
            else:
                _say(f"{path} was closed too early, or twice")


def drop_file(_: Path, line: bytes) -> None:
    with open(path := _DROPPED / line.decode().strip(), "wb", buffering=0) as file:
        file.write(line[:1])
        time.sleep(0.1)  # so that events find it half written
        file.write(line[1:])
    while path.exists():
        time.sleep(0.05)
