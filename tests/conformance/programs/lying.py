"""Unread data in pipes to home at the moment of a move, and the settings of those pipes."""

import fcntl
import os
import select
import struct
import termios
import time
from collections.abc import Callable

from steps import calm, during, equal, eventually, main, row, step, with_peer


def lying_bytes(fd: int) -> int:
    return int(struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, b"1234"))[0])


def watch(check: Callable[[], None]) -> None:
    """Repeat `check` without a pause for as long as a move takes."""
    end = time.monotonic() + 2
    while time.monotonic() < end:
        check()


def with_echo(mover: Callable[[list[int], int], None]) -> None:
    """`mover` gets the read ends of two pipes, each of which echoes what it writes to a third."""
    downs, up = [os.pipe(), os.pipe()], os.pipe()

    def child() -> None:
        os.close(up[0])
        for _, writer in downs:
            os.close(writer)
        mover([reader for reader, _ in downs], up[1])

    def peer() -> None:
        os.close(up[1])
        for reader, _ in downs:
            os.close(reader)
        while data := os.read(up[0], 100):
            for _, writer in downs:
                os.write(writer, data)

    with_peer(child, peer)


@row("several pipes with unread data go on after a move, also one that does not block", "forks")
def several_unread() -> None:
    def mover(readers: list[int], writer: int) -> None:
        os.set_blocking(readers[0], False)
        while calm():
            os.write(writer, b"hello")
            eventually(lambda: all(lying_bytes(reader) == 5 for reader in readers), "the echo")
            step()
            for reader in readers:
                select.select([reader], [], [])
                equal(os.read(reader, 10), b"hello")
                equal(os.fstat(reader).st_uid, os.getuid(), "the owner")
            equal([os.get_blocking(reader) for reader in readers], [False, True], "blocking")

    with_echo(mover)


@row("what it has seen lying in a pipe is there at once after a move", "forks")
def there_at_once() -> None:
    def mover(readers: list[int], writer: int) -> None:
        os.set_blocking(readers[0], False)
        while calm():
            os.write(writer, b"hello")
            eventually(lambda: all(lying_bytes(reader) == 5 for reader in readers), "the echo")
            during()
            watch(lambda: equal([lying_bytes(reader) for reader in readers], [5, 5], "FIONREAD"))
            equal([os.read(reader, 10) for reader in readers], [b"hello"] * 2)

    with_echo(mover)


@row("and so is the end of one whose writer has gone, and that another has no reader")
def over_at_once() -> None:
    (reader, writer), (gone, unread) = os.pipe2(os.O_NONBLOCK), os.pipe()
    os.write(writer, b"last")
    os.close(writer), os.close(gone)
    poll = select.poll()
    poll.register(reader, select.POLLIN)
    poll.register(unread, 0)
    while calm():
        during()
        watch(lambda: equal(poll.poll(0), [(reader, select.POLLIN | select.POLLHUP), (unread, select.POLLERR)]))
    equal([os.read(reader, 10), os.read(reader, 10)], [b"last", b""])


@row("the sizes that it gives its pipes at every place: to home, from there, and an empty one of its own", "forks")
def sizes() -> None:
    def mover(readers: list[int], writer: int) -> None:
        ends, size = (readers[0], writer, os.pipe()[0]), 4096
        while calm():
            size = 2 * size if size < 1 << 18 else 4096
            for end in ends:
                fcntl.fcntl(end, fcntl.F_SETPIPE_SZ, size)
            step()
            equal([fcntl.fcntl(end, fcntl.F_GETPIPE_SZ) for end in ends], [size] * 3, "the sizes")

    with_echo(mover)


if __name__ == "__main__":
    main()
