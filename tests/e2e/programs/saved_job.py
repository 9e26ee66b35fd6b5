"""A job for checkpoints.  It writes the lines 0 to 59 to `out`, waits before 20 and 40 for the files go-20 and go-40,
and exits with 7.  Each argument adds a kind of state, which every line checks.
"""

import asyncio
import contextlib
import ctypes
import fcntl
import hashlib
import itertools
import mmap
import multiprocessing
import os
import select
import socket
import sqlite3
import sys
import tempfile
import time
import tty
from concurrent.futures import ThreadPoolExecutor


def threads(held):
    pool = held.enter_context(ThreadPoolExecutor(3))
    memory = os.urandom(1 << 16)
    digest = hashlib.sha256(memory).digest()
    while True:
        yield set(pool.map(lambda _: hashlib.sha256(memory).digest(), range(3))) == {digest}


def clocks(_held):
    pid, last = os.getpid(), (0.0, 0.0)
    while True:
        before, last = last, (time.monotonic(), time.process_time())
        yield os.getpid() == pid and before[0] <= last[0] and before[1] <= last[1]


def pool(held):
    workers = held.enter_context(multiprocessing.get_context("fork").Pool(2))
    for number in itertools.count():
        yield workers.map(abs, [-number, 1]) == [number, 1]


def nameless(held):
    shared, deleted = mmap.mmap(-1, 1 << 20), held.enter_context(tempfile.TemporaryFile(dir=".", buffering=0))
    for number in itertools.count():
        if (child := os.fork()) == 0:
            shared[0] += 1
            deleted.write(bytes([number]))
            os._exit(0)
        os.waitpid(child, 0)
        yield shared[0] == number + 1 and os.pread(deleted.fileno(), 99, 0) == bytes(range(number + 1))


def zombie(_held):
    for number in itertools.count():
        if (child := os.fork()) == 0:
            os._exit(number)
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        yield True
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == number


def unread(_held):
    """Data waits in a pipe and in a socket whose writers have gone."""
    (reader, writer), (near, far) = os.pipe(), socket.socketpair()
    os.write(writer, bytes(range(60)))
    os.close(writer)
    near.send(bytes(range(60)))
    near.close()
    for number in itertools.count():
        yield os.read(reader, 1) == far.recv(1) == bytes([number])


def events(held):
    loop = held.enter_context(contextlib.closing(asyncio.new_event_loop()))
    for number in itertools.count():
        yield loop.run_until_complete(loop.run_in_executor(None, abs, -number)) == number


def database(held):
    """Each wait falls into a transaction, whose journal is gone afterwards."""
    base = held.enter_context(contextlib.closing(sqlite3.connect("base")))
    base.execute("pragma synchronous = off")
    base.execute("create table numbers (number)")
    for number in itertools.count():
        base.commit()
        base.execute("insert into numbers values (?)", (number,))
        yield base.execute("select count(*) from numbers").fetchone() == (number + 1,)


def lock(held):
    fcntl.flock(held.enter_context(open("lock", "w")), fcntl.LOCK_EX)
    while True:
        with open("lock") as other:
            try:
                fcntl.flock(other, fcntl.LOCK_SH | fcntl.LOCK_NB)
                is_held = False
            except BlockingIOError:
                is_held = True
        yield is_held


def source(held):
    numbers = held.enter_context(open("input", "rb", buffering=0))
    for number in itertools.count():
        yield numbers.read(1) == bytes([number])


def reopened(_held):
    while True:
        with open("reopened", "a") as log:
            log.write("line\n")
        yield True


def large(_held):
    """Enough memory for a pre-copy.  Each line rewrites one part of it, and discards another."""
    part, parts = 1 << 19, [255] * 120
    memory = mmap.mmap(-1, part * len(parts), flags=mmap.MAP_PRIVATE)
    memory.write(b"\xff" * len(memory))
    for number in itertools.count():
        memory[number * part : (number + 1) * part] = bytes([number + 1]) * part
        parts[number] = number + 1
        if number % 2:
            memory.madvise(mmap.MADV_DONTNEED, (60 + number) * part, part)
            parts[60 + number] = 0
        yield memory[::4096] == b"".join(bytes([one]) * (part // 4096) for one in parts)


def listener(held):
    """It never accepts its client."""
    server = held.enter_context(socket.create_server(("127.0.0.1", 0)))
    held.enter_context(socket.create_connection(server.getsockname()))
    yield from itertools.repeat(True)


def pseudo_terminal(_held):
    master, slave = os.openpty()
    tty.setraw(slave)
    os.write(slave, bytes(range(5)))
    for number in itertools.count():
        os.write(slave, bytes([(number + 5) % 30]))
        yield os.read(master, 1) == bytes([number % 30])


def named_pipes(_held):
    """The first has never had a writer.  The second has lost its writer and its name."""
    events, readers = select.poll(), []
    for name in ("idle", "ended"):
        os.mkfifo(name)
        readers.append(os.open(name, os.O_RDONLY | os.O_NONBLOCK))
        events.register(readers[-1], 0)
    with open("ended", "wb") as writer:
        writer.write(bytes(range(60)))
    os.unlink("ended")
    for number in itertools.count():
        yield os.read(readers[1], 1) == bytes([number]) and events.poll(0) == [(readers[1], select.POLLHUP)]


def _connect(listener):
    client = socket.socket(listener.family, listener.type)
    client.connect(listener.getsockname())
    return client, listener.accept()[0]


def _settings(sock):
    options = socket.SO_REUSEADDR, socket.SO_KEEPALIVE, socket.SO_RCVLOWAT, socket.SO_LINGER
    return sock.getsockname(), os.get_blocking(sock.fileno()), [sock.getsockopt(1, option) for option in options]


def _connections(family, address, kind=socket.SOCK_STREAM):
    """A listener with an open, a half-closed and a closed connection, each with unread data."""
    listener = socket.socket(family, kind)
    listener.bind(address)
    listener.listen(5)
    (near, far), (shut, after_shut), (closed, after_closed) = (_connect(listener) for _ in range(3))
    for sender, number in itertools.product((near, far, shut, closed), range(60)):
        sender.send(bytes([number]))
    shut.shutdown(socket.SHUT_WR)
    closed.close()
    near.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    readers = near, far, after_shut, after_closed
    before = [*map(_settings, (listener, *readers)), near.getpeername()]
    for number in itertools.count():
        after_shut.send(bytes([number]))
        assert {one.recv(1) for one in (*readers, shut)} == {bytes([number])}
        if number == 59:
            assert after_shut.recv(1) == after_closed.recv(1) == b""
            _connect(listener)
        yield [*map(_settings, (listener, *readers)), near.getpeername()] == before


def tcp(_held):
    return _connections(socket.AF_INET, ("127.0.0.1", 0))


def tcp_6(_held):
    return _connections(socket.AF_INET6, ("::1", 0))


def unix_path(_held):
    os.mkdir("sockets")
    return _connections(socket.AF_UNIX, "sockets/stream")


def unix_abstract(_held):
    return _connections(socket.AF_UNIX, f"\0{os.getcwd()}", socket.SOCK_SEQPACKET)


def full_connection(_held):
    """Its sender has filled the buffers of both ends, and its listener is closed."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        sender, receiver = _connect(listener)
    data = os.urandom(8 << 20)
    count = sender.send(data, socket.MSG_DONTWAIT)
    yield from itertools.repeat(True, 59)
    sender.close()
    yield receiver.makefile("rb").read() == data[:count]


def datagrams(_held):
    pairs = []
    for family, address in ((socket.AF_INET, ("127.0.0.1", 0)), (socket.AF_UNIX, os.path.abspath("datagrams"))):
        sender, receiver = (socket.socket(family, socket.SOCK_DGRAM) for _ in range(2))
        receiver.bind(address)
        sender.connect(receiver.getsockname())
        pairs.append((sender, receiver))
    while True:
        yield all(sender.send(b"!") and receiver.recv(9) == b"!" for sender, receiver in pairs)


def two_names(_held):
    """Like named semaphores, files are mapped under two names, of which one or both are deleted."""
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.POINTER(ctypes.c_byte)

    def mapped(name):
        with open(name, "a+b") as file:
            file.truncate(1)
            offset = ctypes.c_long(0)  # the module mmap would keep a descriptor
            return libc.mmap(None, 1, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file.fileno(), offset)

    pairs = []
    for name in ("kept", "deleted"):
        first = mapped("first")
        os.link("first", name)
        os.unlink("first")
        pairs.append((first, mapped(name)))
    os.unlink("deleted")
    for number in itertools.count():
        for first, _ in pairs:
            first[0] = number
        yield all(second[0] == number for _, second in pairs)


def large_database(held):
    """The first wait falls between transactions.  The second falls into one that has begun to write the database."""
    base = held.enter_context(contextlib.closing(sqlite3.connect("large")))
    base.executescript(
        "pragma cache_size = 1; create table counts (count, filler); create table fixed (filler);"
        "insert into counts values (0, zeroblob(200000)); insert into fixed values (zeroblob(70000000))"
    )
    for number in itertools.count():
        base.execute("update counts set count = count + 1, filler = randomblob(200000)")
        if number != 39:
            base.commit()
        yield base.execute("select count from counts").fetchone() == (number + 1,)


def main():
    with contextlib.ExitStack() as held, open("out", "w", buffering=1) as out:
        checks = {name: globals()[name](held) for name in sys.argv[1:]}
        for number in range(60):
            if number in (20, 40):
                print("waiting", number, flush=True)
                while not os.path.exists(f"go-{number}"):
                    time.sleep(0.05)
            print(number, *(name for name, check in checks.items() if not next(check)), file=out)
    return 7


sys.exit(main())
