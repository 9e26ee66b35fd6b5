"""Pipes that a program shares with its parent, which stays at home."""

import os
import select
import socket
import sys
import threading
import time
from pathlib import Path

from steps import calm, during, equal, eventually, main, row, turns, with_peer

RECORD_BYTES = 1000


def records_are_whole(reader: int, writer: int) -> None:
    is_over = threading.Event()

    def mover() -> None:
        os.close(reader)
        for _ in turns():
            for _ in range(300):
                os.write(writer, b"a" * RECORD_BYTES)
        os.write(writer, b"z" * RECORD_BYTES)

    def write_too() -> None:
        while not is_over.is_set():
            os.write(writer, b"h" * RECORD_BYTES)
        os.close(writer)

    def peer() -> None:
        threading.Thread(target=write_too, daemon=True).start()
        with open(reader, "rb", buffering=16 * RECORD_BYTES) as records:
            while record := records.read(RECORD_BYTES):
                equal(len(set(record)), 1, "the number of writers in one record")
                if record.startswith(b"z"):
                    is_over.set()
                time.sleep(0.0001)

    with_peer(mover, peer)


@row("small writes to a full pipe are not mixed with those of another writer", "forks")
def whole_writes() -> None:
    records_are_whole(*os.pipe())


@row("what it has waited for and not read is left to other readers when it ends", "forks")
def left_over() -> None:
    reader, writer = os.pipe()
    os.write(writer, bytes(range(100)))
    os.close(writer)

    def mover() -> None:
        for turn in turns():
            select.select([reader], [], [])
            equal(os.read(reader, 1)[0], turn - 1)

    with_peer(mover, lambda: None)
    rest = os.read(reader, 100)
    equal(rest[-80:], bytes(range(20, 100)), "the rest")
    equal(rest, bytes(range(rest[0], 100)), "the rest")


@row("questions and answers without a pause, through pipes whose ends are all still open", "forks")
def both_ends() -> None:
    (questions, ask), (answers, answer) = os.pipe(), os.pipe()

    def mover() -> None:
        number = 0
        while calm():
            during()
            end = time.monotonic() + 1
            while time.monotonic() < end:
                number += 1
                os.write(ask, b"%d" % number)
                equal(os.read(answers, 100), b"seen %d" % number)
        os.write(ask, b"end")
        os.close(answer)
        equal(os.read(answers, 1), b"", "the end of file")

    def peer() -> None:
        while (data := os.read(questions, 100)) != b"end":
            os.write(answer, b"seen " + data)
        os.close(answer)

    with_peer(mover, peer)


@row("unread data in such a pipe reaches it also when it only polls and never blocks", "forks")
def only_looks() -> None:
    reader, writer = os.pipe()

    def mover() -> None:
        for _ in turns():
            os.write(writer, b"w")
            equal(os.read(reader, 1), b"w")
        os.write(writer, b"x")
        eventually(lambda: select.select([reader], [], [], 0)[0], "something to read")

    with_peer(mover, lambda: None)


def looks_for_input(reader: int) -> None:
    """The child reads one byte per turn; its parent waits for it and then reads the rest."""

    def mover() -> None:
        for turn in turns():
            eventually(lambda: select.select([reader], [], [], 0)[0], "something to read")
            equal(os.read(reader, 1)[0], turn - 1)
            Path("turns").write_text(str(turn))

    with_peer(mover, lambda: None)
    equal(os.read(reader, 100), bytes(range(int(Path("turns").read_text()), 100)), "the rest")


@row("so it is with its input under `su -c` or `time`, which keep what it does not read", "forks")
def looks_under_a_wrapper() -> None:
    reader, writer = os.pipe()
    os.write(writer, bytes(range(100)))
    os.close(writer)
    looks_for_input(reader)


@row("and when the writer has not closed the reading end", "forks")
def looks_beside_the_writer() -> None:
    reader, writer = os.pipe()
    away, home = socket.socketpair()

    def mover() -> None:
        os.close(writer)
        for _ in turns():
            pass
        away.sendall(b"x")
        eventually(lambda: select.select([reader], [], [], 0)[0], "something to read")

    with_peer(mover, lambda: equal(os.write(writer, home.recv(1)), 1))


@row("that a reader has gone is known before anything more is written, either way", "forks")
def readers_leave() -> None:
    (away_reads, home_writes), (home_reads, away_writes) = os.pipe(), os.pipe()

    def wait_for_error(writer: int) -> None:
        poll = select.poll()
        poll.register(writer, 0)
        equal(poll.poll(120_000), [(writer, select.POLLERR)])

    def mover() -> None:
        os.close(home_reads), os.close(home_writes)
        for _ in turns():
            pass
        os.close(away_reads)
        wait_for_error(away_writes)

    def peer() -> None:
        os.close(away_reads), os.close(away_writes)
        wait_for_error(home_writes)
        os.close(home_reads)

    with_peer(mover, peer)


@row("a daemon that it has left behind closes its output, and the reader sees the end", "forks")
def orphan_closes() -> None:
    reader, writer = os.pipe()
    away, home = socket.socketpair()

    def mover() -> None:
        os.close(reader)
        for _ in turns():
            pass
        if os.fork() == 0:
            away.recv(1)
            os.close(writer)
            away.recv(1)
            os._exit(0)

    with_peer(mover, lambda: os.close(writer))
    home.sendall(b"c")
    equal(os.read(reader, 1), b"")
    home.sendall(b"e")


@row("it takes tokens of make's jobserver one at a time, and none is lost", "forks")
def jobserver() -> None:
    reader, writer = 20, 21
    flags = f"-j4 --jobserver-auth={reader},{writer}"
    if os.environ.get("MAKEFLAGS") != flags:
        os.execve(sys.executable, sys.orig_argv, os.environ | {"MAKEFLAGS": flags})
    for end, number in zip(os.pipe(), (reader, writer), strict=True):
        os.dup2(end, number)
    os.set_blocking(reader, False)
    os.write(writer, b"+++")
    away, home = socket.socketpair()

    def mover() -> None:
        for _ in turns():
            select.select([reader], [], [])
            token = os.read(reader, 1)
            away.sendall(b"t")
            away.recv(1)
            os.write(writer, token)
        select.select([reader], [], [])
        away.sendall(b"e")

    def peer() -> None:
        while home.recv(1) == b"t":
            equal(os.read(reader, 10), b"++", "what is left for others")
            os.write(writer, b"++")
            home.sendall(b"g")

    with_peer(mover, peer)
    equal(os.read(reader, 10), b"+++", "the tokens")


if __name__ == "__main__":
    main()
