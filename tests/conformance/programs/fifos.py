"""FIFOs whose other end is opened and closed by other processes."""

import errno
import os
import select
import subprocess
from pathlib import Path

from steps import calm, during, equal, eventually, main, row, step, turns, with_peer


def start(command: str) -> None:
    """At home."""
    calm(f"({command}) > /dev/null 2>&1 &")


def next_of(fd: int, count: int = 100) -> bytes:
    equal(select.select([fd], [], [], 20)[0], [fd], "what is readable")
    return os.read(fd, count)


def rest_of(fd: int) -> bytes:
    return b"".join(iter(lambda: next_of(fd), b""))


def serves(fd: int, name: str) -> None:
    for client in range(2):
        start(f"echo {client} > {name}")
        equal(next_of(fd), b"%d\n" % client)


@row("a server that has its FIFO open for reading and writing hears clients at home, and itself")
def server() -> None:
    os.mkfifo("fifo")
    fd = os.open("fifo", os.O_RDWR)
    for _ in turns():
        serves(fd, "fifo")
        os.write(fd, b"own")
        equal(next_of(fd), b"own")


@row("so it does with what it had not read before, and nothing comes twice")
def server_with_backlog() -> None:
    os.mkfifo("fifo")
    fd = os.open("fifo", os.O_RDWR)
    while calm():
        os.write(fd, b"own")
        step()
        equal(next_of(fd), b"own")
        serves(fd, "fifo")


@row("a server that is moved while clients keep writing gets each request once, in their order")
def busy_server() -> None:
    os.mkfifo("fifo")
    with open("fifo", "r+b", buffering=0) as requests:
        while calm():
            start("for n in $(seq 200); do echo $n > fifo; sleep 0.01; done")
            during()
            for number in range(1, 201):
                equal(int(requests.readline()), number)


@row("servers that begin at every place, with a writer of their own; when they close that, they read the end")
def servers_away() -> None:
    kept: list[tuple[str, int, int]] = []
    for turn in turns():
        os.mkfifo(name := f"fifo-{turn}")
        kept.append((name, os.open(name, os.O_RDONLY | os.O_NONBLOCK), os.open(name, os.O_WRONLY)))
        for name, reader, _ in kept[:-1]:
            serves(reader, name)
    for name, reader, writer in kept:
        serves(reader, name)
        os.close(writer)
        equal(rest_of(reader), b"")


@row("a reader that is moved before its first writer has come reads no end")
def first_writer() -> None:
    while calm():
        os.mkfifo("fifo")
        fd = os.open("fifo", os.O_RDONLY | os.O_NONBLOCK)
        step()
        equal(select.select([fd], [], [], 0.1)[0], [], "what is readable")
        start("echo words > fifo")
        equal(rest_of(fd), b"words\n")
        os.close(fd), os.unlink("fifo")


@row("after the end of a FIFO, the next writer is heard")
def next_writer() -> None:
    os.mkfifo("fifo")
    start("echo words > fifo")
    fd = os.open("fifo", os.O_RDONLY)
    equal(rest_of(fd), b"words\n")
    for _ in turns():
        for _ in range(2):
            start("echo more > fifo")
            eventually(lambda: os.read(fd, 1) == b"m", "the next writer")
            equal(rest_of(fd), b"ore\n")


@row("a FIFO that it had when it was moved is read to its end and opened again, and what is unread goes along")
def opened_again() -> None:
    os.mkfifo("fifo")
    while calm():
        for moves in (True, False):
            start("echo words > fifo")
            fd = os.open("fifo", os.O_RDONLY)
            equal(next_of(fd, 2), b"wo")
            if moves:
                step()
            equal(rest_of(fd), b"rds\n")
            os.close(fd)


@row("FIFOs that it opens after a return lead to the same peers from the next place")
def opened_at_home() -> None:
    os.mkfifo("out"), os.mkfifo("back")
    ends = child = None
    for turn in turns():
        child = child or subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        if turn == 2:
            start("cat < out > back")
            ends = os.open("out", os.O_WRONLY), os.open("back", os.O_RDONLY)
        if ends is not None:
            os.write(ends[0], b"%d" % turn)
            equal(next_of(ends[1]), b"%d" % turn)
    if child is not None:
        child.communicate()


@row("a server that opens its FIFO for each request misses none while it is moved")
def one_request_each() -> None:
    os.mkfifo("fifo")
    while calm():
        start("for n in $(seq 20); do echo $n > fifo; until rm got-$n; do sleep 0.02; done; sleep 0.05; done")
        during()
        for number in range(1, 21):
            equal(Path("fifo").read_text(), f"{number}\n")
            Path(f"got-{number}").touch()


@row("it opens two FIFOs to a peer that sends nothing before it is asked")
def silent_peer() -> None:
    for turn in turns():
        os.mkfifo(f"out-{turn}"), os.mkfifo(f"back-{turn}")
        start(f"cat < out-{turn} > back-{turn}")
        with open(f"out-{turn}", "wb", buffering=0) as out, open(f"back-{turn}", "rb", buffering=0) as back:
            out.write(b"asked")
            equal(back.read(10), b"asked")


@row("it opens a FIFO anew for each line that it writes, and the reader at home gets them all")
def line_by_line() -> None:
    os.mkfifo("fifo")
    Path("copy").touch()
    start("sed -u /end/Q <> fifo > copy")
    expected = ""
    for turn in turns():
        for line in range(5):
            Path("fifo").write_text(f"{turn}.{line}\n")
            expected += f"{turn}.{line}\n"
            eventually(lambda expected=expected: Path("copy").read_text() == expected, "the line")
    Path("fifo").write_text("end\n")


@row("a non-blocking open of a FIFO for writing finds a reader at home, and ENXIO when there is none")
def writer_at_once() -> None:
    def opened(name: str) -> int | None:
        try:
            return os.open(name, os.O_WRONLY | os.O_NONBLOCK)
        except OSError as error:
            equal(error.errno, errno.ENXIO, "the error")
            return None

    for turn in turns():
        os.mkfifo(name := f"fifo-{turn}")
        equal(opened(name), None)
        copy = Path(f"copy-{turn}")
        calm(f"exec 3<> {name}; head -c 5 <&3 > {copy} 2> /dev/null &")
        fd = opened(name)
        assert fd is not None, "no reader"
        os.write(fd, b"words")
        os.close(fd)
        eventually(lambda copy=copy: copy.exists() and copy.read_text() == "words", "what was written")


@row("a server as above whose client at home keeps the FIFO open", "forks")
def server_with_client() -> None:
    os.mkfifo("fifo")
    asked, ask = os.pipe()

    def mover() -> None:
        os.close(asked)
        fd = os.open("fifo", os.O_RDWR)
        while calm():
            os.write(ask, b"x")
            equal(next_of(fd), b"x")
            step()

    def peer() -> None:
        os.close(ask)
        fd = os.open("fifo", os.O_WRONLY)
        while data := os.read(asked, 1):
            os.write(fd, data)

    with_peer(mover, peer)


if __name__ == "__main__":
    main()
