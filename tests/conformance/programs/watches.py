"""inotify."""

import ctypes
import os
import select
import socket
import struct
import time

from steps import calm, during, equal, eventually, main, row, step, turns, with_peer

MODIFY, ATTRIB, CLOSE_WRITE, MOVED_FROM, MOVED_TO, CREATE, DELETE = 0x2, 0x4, 0x8, 0x40, 0x80, 0x100, 0x200
CHANGES, DELETE_SELF, IGNORED, IS_DIRECTORY = 0x3CE, 0x400, 0x8000, 0x40000000
STDERR = "stderr"
"""The program has this file open for writing, so a move causes a close event for it."""


class Watcher:
    def __init__(self, *paths: str, mask: int = CHANGES) -> None:
        library = ctypes.CDLL(None, use_errno=True)
        self.fd = library.inotify_init1(0)
        self.paths = {library.inotify_add_watch(self.fd, path.encode(), mask): path for path in paths}
        self.cookies: list[int] = []

    def hears(self, *wanted: tuple[int, str]) -> None:
        """Expect exactly these masks and paths, in this order."""
        heard: list[tuple[int, str]] = []
        self.cookies.clear()
        while select.select([self.fd], [], [], 5 if len(heard) < len(wanted) else 0.3)[0]:
            data = os.read(self.fd, 65536)
            while data:
                number, mask, cookie, length = struct.unpack_from("=iIII", data)
                name, data = data[16 : 16 + length].rstrip(b"\0").decode(), data[16 + length :]
                if name != STDERR:
                    heard.append((mask, os.path.normpath(os.path.join(self.paths[number], name))))
                    self.cookies.append(cookie)
        for at in range(max(len(heard), len(wanted))):
            equal(heard[at : at + 4], list(wanted[at : at + 4]), f"event {at} with the next")


def written(path: str) -> list[tuple[int, str]]:
    return [(CREATE, path), (MODIFY, path), (CLOSE_WRITE, path)]


@row("inotify tells of changes at home")
def inotify() -> None:
    library = ctypes.CDLL(None, use_errno=True)
    fd = library.inotify_init1(os.O_NONBLOCK)
    equal(library.inotify_add_watch(fd, b".", 0x100) >= 0, True, "a watch")  # IN_CREATE
    for _turn in turns("touch made-$(date +%N)"):
        eventually(lambda: select.select([fd], [], [], 0)[0], "an event of inotify")
        equal(b"made-" in os.read(fd, 4096), True)


@row("inotify tells of what home does at once after a watch was set", "forks")
def inotify_begun_away() -> None:
    library = ctypes.CDLL(None, use_errno=True)
    away, home = socket.socketpair()

    def mover() -> None:
        for turn in turns():
            fd = library.inotify_init1(os.O_NONBLOCK)
            library.inotify_add_watch(fd, b".", 0x100)  # IN_CREATE
            away.sendall(b"%d" % turn)
            equal(select.select([fd], [], [], 20)[0], [fd], "what has an event")
            equal(os.read(fd, 4096)[16:].rstrip(b"\0"), b"%d" % turn)
            os.close(fd)
        away.shutdown(socket.SHUT_WR)

    def peer() -> None:
        away.close()
        while name := home.recv(10):
            os.mknod(name)

    with_peer(mover, peer)


@row("inotify on a file that home appends to, as tail -f has it")
def follows() -> None:
    library = ctypes.CDLL(None, use_errno=True)
    fd = library.inotify_init1(os.O_NONBLOCK)
    with open("log", "w+") as log:
        equal(library.inotify_add_watch(fd, b"log", 0x2), 1, "a watch")  # IN_MODIFY

        def has_more() -> bool:
            """Reads the file only after an event."""
            return bool(select.select([fd], [], [], 0)[0] and os.read(fd, 4096) and log.read())

        for _turn in turns("echo more >> log"):
            eventually(has_more, "an event of inotify, and a line")


@row("a watched directory tells in order what home does to its files, also to those that are gone by then")
def files_in_directory() -> None:
    watcher = Watcher(".")
    for _ in turns("echo one > a; chmod 600 a; echo two > b; rm b; mkdir c; rmdir c"):
        directory = (CREATE | IS_DIRECTORY, "c"), (DELETE | IS_DIRECTORY, "c")
        watcher.hears(*written("a"), (ATTRIB, "a"), *written("b"), (DELETE, "b"), *directory)
        with open("a") as file:
            equal(file.read(), "one\n")
            calm("echo six 1<> a")
            watcher.hears((MODIFY, "a"), (CLOSE_WRITE, "a"))
            equal(os.pread(file.fileno(), 9, 0), b"six\n")
        calm("rm a")
        watcher.hears((DELETE, "a"))


@row("a rename at home is told with a cookie: within, between, into and out of watched directories")
def renames() -> None:
    for name in "abc":
        os.mkdir(name)
    watcher = Watcher("a", "b")
    for _ in turns("echo new > c/1; mv c/1 a; mv a/1 a/2; mv a/2 b/3; mv b/3 c; mkdir c/d; mv c/d a; mv a/d b"):
        file = (MOVED_TO, "a/1"), (MOVED_FROM, "a/1"), (MOVED_TO, "a/2"), (MOVED_FROM, "a/2"), (MOVED_TO, "b/3")
        directory = (MOVED_TO, "a/d"), (MOVED_FROM, "a/d"), (MOVED_TO, "b/d")
        watcher.hears(*file, (MOVED_FROM, "b/3"), *((mask | IS_DIRECTORY, path) for mask, path in directory))
        equal([watcher.cookies.index(cookie) for cookie in watcher.cookies], [0, 1, 1, 3, 3, 5, 6, 7, 7], "the pairs")
        equal((os.listdir("a"), os.listdir("b")), ([], ["d"]))
        os.rmdir("b/d")
        watcher.hears((DELETE | IS_DIRECTORY, "b/d"))


@row("a name that home removes and makes again is told of, and what it leads to by then is unharmed")
def made_again() -> None:
    os.mkdir("d")
    watcher = Watcher(".", mask=CREATE | DELETE)
    top = os.getcwd()
    for _ in turns("rmdir d; mkdir d"):
        os.chdir("d")
        watcher.hears((DELETE | IS_DIRECTORY, "d"), (CREATE | IS_DIRECTORY, "d"))
        equal(os.getcwd(), f"{top}/d")
        os.mknod("inner")
        os.unlink("inner")
        os.chdir(top)


@row("so it is with a file that it has open before it is told, which goes on being that file")
def opened_early() -> None:
    watcher, files = Watcher(".", mask=CREATE | MOVED_TO), {}
    for turn in turns("mktemp -p . > /dev/null"):
        (name,) = set(os.listdir()) - {STDERR, *files}
        files[name] = os.open(name, os.O_WRONLY)
        watcher.hears((CREATE, name))
        for name, fd in files.items():
            os.pwrite(fd, b"x" * turn, 0)
            equal(os.stat(name).st_size, turn, f"the size of {name}")


@row("what it does itself is told once, and the end of a watched file too")
def own_doing() -> None:
    watcher = Watcher(".")
    for _ in turns():
        with open("a", "w") as file:
            file.write("own")
        os.rename("a", "b")
        os.chmod("b", 0o600)
        single = Watcher("b", mask=DELETE_SELF)
        os.unlink("b")
        watcher.hears(*written("a"), (MOVED_FROM, "a"), (MOVED_TO, "b"), (ATTRIB, "b"), (DELETE, "b"))
        single.hears((DELETE_SELF, "b"), (IGNORED, "b"))
        os.close(single.fd)


@row("events that it has not read when it is moved are there afterwards, once")
def unread() -> None:
    watcher = Watcher(".")
    os.mknod("0")
    turn = 0
    while step():
        watcher.hears((CREATE, f"{turn}"))
        turn += 1
        os.mknod(f"{turn}")


@row("none is lost of the files that home makes while it is moved", "forks")
def while_moved() -> None:
    away, home = socket.socketpair()
    os.mkdir("d")

    def mover() -> None:
        watcher, count = Watcher("d", mask=CLOSE_WRITE), 0
        away.sendall(b"!")
        while calm():
            during()
            end_s = time.monotonic() + 2
            while time.monotonic() < end_s:
                data = os.read(watcher.fd, 32 * 100)
                for number in (int(data[at : at + 16].rstrip(b"\0")) for at in range(16, len(data), 32)):
                    equal(number <= count, True, f"that {count} has come before {number}")
                    count = max(count, number + 1)
        away.shutdown(socket.SHUT_WR)

    def peer() -> None:
        away.close()
        home.recv(1)
        number = 0
        while not select.select([home], [], [], 0.03)[0]:
            open(f"d/{number}", "w").close()
            number += 1

    with_peer(mover, peer)


@row("each of its own events comes once when it is moved in the middle of making and reading them")
def busy() -> None:
    os.mkdir("d")
    watcher, count = Watcher("d", mask=CREATE), 0
    while calm():
        during()
        end_s = time.monotonic() + 2
        while time.monotonic() < end_s:
            count += 1
            os.mknod(f"d/{count}")
            time.sleep(0.002)
            equal(os.read(watcher.fd, 4096)[16:].rstrip(b"\0"), b"%d" % count)


@row("a watch that was set away goes on at the next node and at home")
def set_away() -> None:
    step()
    watcher = Watcher(".")
    for _ in turns("echo one > a; rm a"):
        watcher.hears(*written("a"), (DELETE, "a"))


if __name__ == "__main__":
    main()
