"""inotify."""

import ctypes
import os
import select
import socket

from steps import equal, eventually, main, row, turns, with_peer


@row("inotify tells of changes at home")
def inotify() -> None:
    library = ctypes.CDLL(None, use_errno=True)
    fd = library.inotify_init1(os.O_NONBLOCK)
    equal(library.inotify_add_watch(fd, b".", 0x100) >= 0, True, "a watch")  # IN_CREATE
    for _turn in turns("touch made-$(date +%N)"):
        eventually(lambda: select.select([fd], [], [], 0)[0], "an event of inotify")
        equal(b"made-" in os.read(fd, 4096), True)


@row("an instance without watches is kept")
def inotify_idle() -> None:
    library = ctypes.CDLL(None, use_errno=True)
    fd = library.inotify_init1(os.O_NONBLOCK)
    for turn in turns():
        watch = library.inotify_add_watch(fd, b".", 0x100)  # IN_CREATE
        os.mknod(name := b"idle-%d" % turn)
        library.inotify_rm_watch(fd, watch)
        equal(name in os.read(fd, 4096), True, "whether it has the event")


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


if __name__ == "__main__":
    main()
