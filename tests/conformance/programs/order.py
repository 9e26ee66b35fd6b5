"""Ordering of files and pipes, which use different connections.

A file change made before a message was sent must be visible to the receiver of that message.
"""

import itertools
import os
import time
from collections.abc import Iterator
from pathlib import Path

from steps import equal, main, row, step, turns, with_peer


def rounds(count: int) -> Iterator[int]:
    """Count to `count`, or as far as a slow machine gets in a while."""
    end = time.monotonic() + 15
    return itertools.takewhile(lambda number: number < 40 or time.monotonic() < end, range(count))


@row("many small writes to a file are visible once announced through a pipe", "forks")
def told_of_writes() -> None:
    (told_out, told_in), (heard_out, heard_in) = os.pipe(), os.pipe()

    def mover() -> None:
        os.close(told_out), os.close(heard_in)
        fd, size = os.open("log", os.O_WRONLY | os.O_CREAT, 0o644), 0
        while step():
            for number in rounds(200):
                for _ in range(number % 20):
                    size += os.write(fd, bytes(500))
                os.write(told_in, b"%12d" % size)
                equal(os.read(heard_out, 12), b"%12d" % size, "the size at home")

    def peer() -> None:
        os.close(told_in), os.close(heard_out)
        while os.read(told_out, 12):
            os.write(heard_in, b"%12d" % os.stat("log").st_size)

    with_peer(mover, peer)


@row("home's append to a file, or replacement of one, is visible once announced through a pipe", "forks")
def told_of_changes() -> None:
    (asked_out, asked_in), (told_out, told_in) = os.pipe(), os.pipe()

    def mover() -> None:
        os.close(asked_out), os.close(told_in)
        for turn in turns():
            log = os.open(f"log{turn}", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
            for number in rounds(300):
                if turn == 1 and number in (10, 20, 30):
                    time.sleep(1.1)  # longer than the name by which the file was opened stays cached
                os.write(log, bytes(number // 150))
                size = os.fstat(log).st_size
                os.write(asked_in, word := b"%6d%6d" % (turn, number))
                os.read(told_out, 1)
                equal(os.fstat(log).st_size, size + len(word), f"the size in round {number}")
                equal(Path("last").read_bytes(), word)

    def peer() -> None:
        os.close(asked_in), os.close(told_out)
        while word := os.read(asked_out, 12):
            Path("next").write_bytes(word)
            os.replace("next", "last")
            with open(f"log{int(word[:6])}", "ab") as log:
                log.write(word)
            os.write(told_in, b".")

    with_peer(mover, peer)


@row("after many failed lookups it finds the name that home announces, by a pipe or by a second file", "forks")
def told_of_names() -> None:
    (asked_out, asked_in), (told_out, told_in) = os.pipe(), os.pipe()
    os.mkdir("data"), os.mkdir("ready")

    def mover() -> None:
        os.close(asked_out), os.close(told_in)
        for turn in turns():
            for number in rounds(300):
                name = f"{turn:6d}{number:6d}"
                equal([os.path.exists(f"data/{name}{end}") for end in ("", *"abcdefgh")], [False] * 9)
                os.write(asked_in, name.encode())
                if number % 2:
                    os.read(told_out, 1)
                else:
                    while not os.path.exists(f"ready/{name}"):
                        pass
                equal(os.path.exists(f"data/{name}"), True, f"the file of round {number}")

    def peer() -> None:
        os.close(asked_in), os.close(told_out)
        while name := os.read(asked_out, 12).decode():
            Path("data", name).touch()
            if int(name[6:]) % 2:
                os.write(told_in, b".")
            else:
                Path("ready", name).touch()

    with_peer(mover, peer)


if __name__ == "__main__":
    main()
