"""Files that a program and its parent, which stays at home, use concurrently."""

import contextlib
import fcntl
import itertools
import mmap
import os
import select
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from steps import equal, main, row, turns, with_peer

ROUNDS = 400


def at_once(away: Callable[[], object], home: Callable[[], object]) -> tuple[int, int]:
    """The child calls `away` ROUNDS times on each node while its parent calls `home`.  Returns both call counts."""
    told, tell = os.pipe()
    counts = [0, 0]

    def mover() -> None:
        os.close(told)
        for _ in turns():
            os.write(tell, b"b")
            for _ in range(ROUNDS):
                away()
                time.sleep(0.0001)
            os.write(tell, b"e")

    def peer() -> None:
        os.close(tell)
        while os.read(told, 1):
            counts[0] += ROUNDS
            while not select.select([told], [], [], 0.0001)[0]:
                home()
                counts[1] += 1
            os.read(told, 1)

    with_peer(mover, peer)
    return counts[0], counts[1]


def lines_are_whole(flags: int) -> None:
    log = os.open("log", os.O_CREAT | flags)
    away, home = b"a" * 999 + b"\n", b"h" * 76 + b"\n"
    written = at_once(lambda: os.write(log, away), lambda: os.write(log, home))
    lines = Path("log").read_bytes().splitlines(keepends=True)
    equal((lines.count(away), lines.count(home), len(lines)), (*written, sum(written)), "the number of whole lines")


@row("lines that both append to a log are whole, and none is lost", "forks")
def appended() -> None:
    lines_are_whole(os.O_WRONLY | os.O_APPEND)


@row("the same when it is open for reading as well", "forks")
def appended_and_readable() -> None:
    lines_are_whole(os.O_RDWR | os.O_APPEND)


@row("the same when they share its offset, as after `make -j > log`", "forks")
def one_offset() -> None:
    lines_are_whole(os.O_WRONLY)


@row("the same by several descriptors, while its parent writes on during the moves", "forks")
def one_offset_while_moving() -> None:
    logs = [os.open("log", os.O_WRONLY | os.O_CREAT)]
    logs += [os.dup(logs[0]) for _ in range(9)]
    told, tell = os.pipe()
    sizes = []

    def mover() -> None:
        os.close(told)
        children = []
        for _ in turns():
            children.append(subprocess.Popen("cat", stdin=subprocess.PIPE, stdout=logs[0]))
            sizes.extend(os.write(log, b"a") for log in logs)
        for child in children:
            child.communicate()
        os.write(tell, bytes([sum(sizes)]))

    def peer() -> None:
        os.close(tell)
        while not select.select([told], [], [], 0.00005)[0]:
            sizes.append(os.write(logs[0], b"h"))

    with_peer(mover, peer)
    written = Path("log").read_bytes()
    equal((written.count(b"a"), written.count(b"h")), (os.read(told, 1)[0], sum(sizes)), "the bytes of each")


def take_turns(
    log: int,
    read: Callable[[], bytes],
) -> None:
    """Parent and children write to `log` in turn."""
    away, home = socket.socketpair()
    Path("line").write_text("copied\n")

    def mover() -> None:
        children = []
        for _ in turns():
            children.append(subprocess.Popen("cat", stdin=subprocess.PIPE))
            away.sendall(b"w")
            away.recv(1)
            subprocess.run("cat line; echo child", shell=True, stdout=log, check=True)
        for child in children:
            child.communicate()
        away.sendall(b"e")

    places = []

    def peer() -> None:
        while home.recv(1) == b"w":
            places.append(os.write(log, b"home\n"))
            home.sendall(b"g")

    with_peer(mover, peer)
    os.write(log, b"end\n")
    equal(read(), b"home\ncopied\nchild\n" * len(places) + b"end\n")


@row("the same for children forked away, and for what they copy there", "forks")
def children_by_one_offset() -> None:
    take_turns(os.open("log", os.O_WRONLY | os.O_CREAT, 0o644), Path("log").read_bytes)


@row("its errors go to a file without a name, which its parent reads", "forks")
def nameless_output() -> None:
    os.dup2(os.open(".", os.O_TMPFILE | os.O_RDWR), 2)
    take_turns(2, lambda: os.pread(2, 4096, 0))


@row("it appends to a deleted file that its parent reads, as jobs of GNU parallel and `make -O` do", "forks")
def deleted_output() -> None:
    log, reader = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND), os.open("log", os.O_RDONLY)
    os.unlink("log")
    take_turns(log, lambda: os.read(reader, 4096))


@row("deleted files that have nothing but their name in common with one of its parent's, as in MPI jobs", "forks")
def deleted_namesakes() -> None:
    def deleted(text: bytes) -> int:
        file = os.open("file", os.O_RDWR | os.O_CREAT | os.O_EXCL)
        os.unlink("file")
        os.write(file, text)
        return file

    def mover() -> None:
        os.close(parents)
        files = {text: deleted(text) for text in (b"one", b"two")}
        for _ in turns():
            equal([os.pread(file, 10, 0) for file in files.values()], list(files))

    parents = deleted(b"parent")
    with_peer(mover, lambda: None)


@row("a file that home deletes meanwhile stays the same for both", "forks")
def deleted_meanwhile() -> None:
    file = os.open("file", os.O_RDWR | os.O_CREAT)

    def mover() -> None:
        for _ in turns("rm -f file"):
            os.write(file, b"x")
        os.write(file, b"end")

    with_peer(mover, lambda: None)
    equal(os.pread(file, 100, 0)[-4:], b"xend")


@row("in such a file it may go back, and write at a place of its choice", "forks")
def seeks_by_one_offset() -> None:
    file = os.open("file", os.O_WRONLY | os.O_CREAT)

    def mover() -> None:
        for turn in turns():
            equal(os.lseek(file, 0, os.SEEK_CUR), turn - 1, "the offset")
            os.pwrite(file, b"later", turn - 1)
            os.write(file, b"xy")
            os.lseek(file, -1, os.SEEK_CUR)

    with_peer(mover, lambda: None)
    equal(Path("file").read_bytes(), b"x" * os.lseek(file, 0, os.SEEK_CUR) + b"yter")


def in_turns(use: Callable[[], object], away: socket.socket, home: socket.socket) -> int:
    """Child and parent call `use` alternately, the child first and last.  Returns the total number of calls."""
    count = 1

    def mover() -> None:
        use()
        for _ in turns():
            for _ in range(3):
                away.sendall(b"w")
                away.recv(1)
                use()
        away.sendall(b"e")

    def peer() -> None:
        nonlocal count
        while home.recv(1) == b"w":
            use()
            count += 2
            home.sendall(b"g")

    with_peer(mover, peer)
    return count


@row("both read a file in turns by one offset, and tell each other over TCP", "forks")
def read_in_turns() -> None:
    Path("file").write_bytes(bytes(range(100)))
    file, seen = os.open("file", os.O_RDONLY), os.open("seen", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.dup(file)
    with socket.create_server(("127.0.0.1", 0)) as server:
        ends = socket.create_connection(server.getsockname()), server.accept()[0]
    count = in_turns(lambda: os.write(seen, os.read(file, 1)), *ends)
    equal((Path("seen").read_bytes(), os.lseek(file, 0, os.SEEK_CUR)), (bytes(range(count)), count))


@row("both write in turns to a file of tmpfile(3), and know where they are", "forks")
def written_in_turns() -> None:
    file = os.open(".", os.O_TMPFILE | os.O_RDWR)
    count = in_turns(lambda: os.write(file, bytes([os.lseek(file, 0, os.SEEK_CUR)])), *socket.socketpair())
    equal((os.pread(file, 100, 0), os.lseek(file, 0, os.SEEK_CUR)), (bytes(range(count)), count))


@row("both seek and count in a file by one offset, under a lock", "forks")
def seeks_under_a_lock() -> None:
    file = os.open("file", os.O_RDWR | os.O_CREAT)

    def count() -> None:
        fcntl.lockf(file, fcntl.LOCK_EX)
        os.lseek(file, 0, os.SEEK_SET)
        number = int.from_bytes(os.read(file, 8))
        os.lseek(file, 0, os.SEEK_SET)
        os.write(file, (number + 1).to_bytes(8))
        fcntl.lockf(file, fcntl.LOCK_UN)

    equal(sum(at_once(count, count)).to_bytes(8), os.pread(file, 100, 0))


@row("a lock that its parent waits for ends when it closes the file", "forks")
def lock_closed() -> None:
    away, home = socket.socketpair()
    away.settimeout(20)

    def mover() -> None:
        with open("lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            away.sendall(b"locked")
            away.recv(1)
            for _ in turns():
                pass
        away.recv(1)

    def peer() -> None:
        home.recv(10)
        with open("lock", "w") as lock:
            home.sendall(b"w")
            fcntl.flock(lock, fcntl.LOCK_EX)
        home.sendall(b"g")

    with_peer(mover, peer)


@row("a file that home replaces by rename is always there, and whole", "forks")
def replaced() -> None:
    def replace() -> None:
        size = os.urandom(1)[0] or 1
        Path("draft").write_bytes(bytes([size]) * size * 40)
        os.rename("draft", "state")

    def read() -> None:
        data = Path("state").read_bytes()
        equal((len(data), len(set(data))), (data[0] * 40, 1), "size and number of versions")

    replace()
    at_once(read, replace)


@row("a directory as a lock around a counter in a file", "forks")
def counted() -> None:
    def count() -> None:
        while True:
            with contextlib.suppress(FileExistsError):
                os.mkdir("lock")
                break
        try:
            Path("counter").write_text(str(int(Path("counter").read_text()) + 1))
        finally:
            os.rmdir("lock")

    Path("counter").write_text("0")
    equal(sum(at_once(count, count)), int(Path("counter").read_text()), "what was counted")


@row("a file that home removes again and again can always be made", "forks")
def removed() -> None:
    def remove() -> None:
        Path("file").unlink(missing_ok=True)

    at_once(lambda: Path("file").write_text("text"), remove)


@row("a file that home appends to is read as it was written", "forks")
def growing() -> None:
    log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    reader = os.open("log", os.O_RDONLY)
    at_once(lambda: equal(os.read(reader, 9999).strip(b"h"), b""), lambda: os.write(log, b"h" * 77))


@row("so is one that its own child appends to, whichever opened it first; it can be mapped")
def growing_in_the_tree() -> None:
    size = 77 * 10 * ROUNDS
    for turn in turns():
        for order in itertools.permutations((os.O_RDONLY, os.O_WRONLY | os.O_APPEND)):
            ends = {flags: os.open(f"log {turn} {order}", flags | os.O_CREAT) for flags in order}
            reader, log = ends[os.O_RDONLY], ends[os.O_WRONLY | os.O_APPEND]
            if os.fork() == 0:
                for _ in range(10 * ROUNDS):
                    os.write(log, b"h" * 77)
                os._exit(0)
            while os.lseek(reader, 0, os.SEEK_CUR) < size:
                equal(os.read(reader, 9999).strip(b"h"), b"")
            os.wait()
            equal(mmap.mmap(reader, 0, prot=mmap.PROT_READ)[:], b"h" * size)


@row("both write to their own bytes of one page", "forks")
def one_page() -> None:
    file = os.open("file", os.O_RDWR | os.O_CREAT)
    os.write(file, bytes(16))

    def count(at: int) -> None:
        os.pwrite(file, (int.from_bytes(os.pread(file, 8, at)) + 1).to_bytes(8), at)

    counts = at_once(lambda: count(0), lambda: count(8))
    equal(os.pread(file, 16, 0), b"".join(one.to_bytes(8) for one in counts))


if __name__ == "__main__":
    main()
