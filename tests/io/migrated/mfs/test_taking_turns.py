"""A job and a process at home change one file in turns. In its turn, the job sees the file's size, end and contents.

Meanwhile the server gets every cause for an invalidation that is no change: starts, messages, and other jobs' locks.
"""

import contextlib
import fcntl
import multiprocessing
import os
import random
from functools import partial
from unittest import mock

import pytest

from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import HEADER
from migrated.mfs.protocol.fuse_wire import message_length
from migrated.mfs.server import server
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.standing.mapped_files import MappedForWriting, SearchingOrder
from tests.support.mfs_lab import AWAY, HOME, eventually, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
TURNS = int(os.environ.get("OPENMOSIX_STRESS_TURNS", "15"))
FORK = multiprocessing.get_context("fork")


@contextlib.contextmanager
def locked(call, name, _send_message, mode="r+b"):
    with open(AWAY / name, mode) as file:
        call(file, fcntl.LOCK_EX)
        yield


@contextlib.contextmanager
def lock_file(make, remove, _send_message):
    make(AWAY / "taken")
    yield
    remove(AWAY / "taken")


@contextlib.contextmanager
def message(send_message):
    """As with a semaphore, or a token in a pipe."""
    send_message()
    yield


LOCKS = {
    "lockf": partial(locked, fcntl.lockf, "table"),
    "flock on another file": partial(locked, fcntl.flock, "lock"),
    "O_EXCL": partial(lock_file, lambda path: path.touch(exist_ok=False), os.unlink),
    "mkdir": partial(lock_file, os.mkdir, os.rmdir),
    "message": message,
}


@contextlib.contextmanager
def repeating(step):
    def repeat():
        while not stop.wait(0.0003):
            step()

    stop, process = FORK.Event(), FORK.Process(target=repeat)
    process.start()
    try:
        yield
    finally:
        stop.set()
        process.join()
    assert process.exitcode == 0


def crossing(request_flush):
    """Have the server answer a flush before each GETATTR of the table, so that any invalidation crosses it."""
    receive = server._receive_request

    def receive_and_flush(stream, connection, poller, room):
        count, session = receive(stream, connection, poller, room), connection.session
        requests = room[:count]
        while requests:
            header, requests = HEADER.unpack(requests), requests[message_length(requests, 0) :]
            if header.opcode == Opcode.GETATTR and session.nodes.known(header.nodeid).name == b"table":
                request_flush()
                session.watch.answer(session.watch.order)
                stream.sendall(connection.late())
        return count

    return mock.patch.object(server, "_receive_request", receive_and_flush)


@contextlib.contextmanager
def disturbed(mode, *, flushes_cross=False):
    """Yields the lab, and a function that waits as a message from home does."""
    news, one_shim = SearchingOrder(MappedForWriting()), FORK.Lock()

    def request_flush():
        with one_shim:
            news.check_everything()
            news.announce()
            return news.begun

    def send_message():
        begun = request_flush()
        eventually(lambda: news.done >= begun, "the flush did not complete")

    def lock_another_file():
        with locked(fcntl.flock, "other", None):
            pass

    for name in ("table", "lock", "other"):
        (HOME / name).touch()
    with contextlib.ExitStack() as stack:
        stack.enter_context((crossing if flushes_cross else repeating)(request_flush))
        lab = stack.enter_context(mounted(options=ServerConfig(mode), locks=Locks(), news=news, held=HeldRequests()))
        stack.enter_context(repeating(lock_another_file))
        yield lab, send_message


def rewrite(rng, name="table"):
    """The file grows, shrinks or keeps its size."""
    contents = rng.randbytes(rng.choice([100, 200, 5000, 70000]))
    with open(os.open(HOME / name, os.O_WRONLY | os.O_CREAT), "wb") as file:
        file.write(contents)
        file.truncate()
    return contents


def replace(rng):
    contents = rewrite(rng, "new")
    os.replace(HOME / "new", HOME / "table")
    return contents


@contextlib.contextmanager
def opened(access):
    """Python's open() would bring the kernel up to date with an fstat(2)."""
    fd = os.open(AWAY / "table", access)
    yield fd
    os.close(fd)


def check_and_write(fd, contents, rng, may_write):
    """Only the first look is at risk, since it brings the kernel up to date."""
    look = rng.choice(["end", "end", "end after a write", "size", "contents"])
    if look == "end after a write" and may_write:
        os.pwrite(fd, contents[:10], 0)
    if look == "size":
        assert os.fstat(fd).st_size == len(contents)
    elif look != "contents":
        assert os.lseek(fd, 0, os.SEEK_END) == len(contents), look
    if look == "contents" or rng.random() < 0.5:
        is_equal = os.pread(fd, 100000, 0) == contents
        assert is_equal, look
    if rng.random() < 0.5 and may_write:
        os.pwrite(fd, b"row", len(contents))


@pytest.mark.parametrize("flushes", ["periodic", "crossing"])
@pytest.mark.parametrize("lock", LOCKS)
@pytest.mark.parametrize("mode", [ServerMode.BODY, ServerMode.STANDING], ids=["moved", "placed"])
@pytest.mark.parametrize("use", ["kept open", "opened in each turn", "read in each turn", "replaced"])
def test_the_holder_of_a_lock_sees_the_file_as_it_is(tmp_path, use, mode, lock, flushes):
    def work():
        rng, access = random.Random(1), os.O_RDONLY if use == "read in each turn" else os.O_RDWR
        with contextlib.ExitStack() as stack:
            lab, send_message = stack.enter_context(disturbed(mode, flushes_cross=flushes == "crossing"))
            kept = stack.enter_context(opened(access)) if use == "kept open" else None
            for _ in range(TURNS):
                contents = replace(rng) if use == "replaced" else rewrite(rng)
                with LOCKS[lock](send_message), contextlib.nullcontext(kept) if kept else opened(access) as fd:
                    check_and_write(fd, contents, rng, access == os.O_RDWR)
                lab.after_job()

    in_lab(tmp_path, work)


@pytest.mark.parametrize("lock", [partial(LOCKS["lockf"], mode="ab"), LOCKS["flock on another file"], LOCKS["O_EXCL"]])
@pytest.mark.parametrize("mode", [ServerMode.BODY, ServerMode.STANDING], ids=["moved", "placed"])
def test_after_an_append_its_offset_is_the_end_of_the_file(tmp_path, mode, lock):
    def work():
        with disturbed(mode) as (lab, send_message):
            with open(AWAY / "table", "ab", buffering=0) as away, open(HOME / "table", "ab", buffering=0) as home:
                for _ in range(TURNS):
                    home.write(b"home")
                    with lock(send_message):
                        away.write(b"away")
                        assert away.tell() == home.tell() + 4
                    lab.after_job()
            assert (AWAY / "table").read_bytes() == b"homeaway" * TURNS

    in_lab(tmp_path, work)
