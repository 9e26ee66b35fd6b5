"""FIFOs, and pipes and event descriptors of which the process has both ends."""

import fcntl
import os
import select
import signal
import socket
from pathlib import Path

from steps import calm, equal, eventually, main, row, say, step, turns, with_peer

F_SETPIPE_SZ, F_GETPIPE_SZ = 1031, 1032


@row("a pipe of its own, with data in it")
def own() -> None:
    reader, writer = os.pipe()
    while calm():
        os.write(writer, b"in the pipe")
        step()
        equal(os.read(reader, 100), b"in the pipe")
        equal(select.select([reader], [writer], [], 0)[:2], ([], [writer]))


@row("a pipe of its own opened again by name, as <( ) in a shell does")
def own_again() -> None:
    reader, writer = os.pipe()
    while calm():
        os.write(writer, b"again")
        step()
        with open(f"/proc/self/fd/{reader}", "rb", buffering=0) as again:
            equal(again.read(5), b"again")
        equal(os.fstat(reader).st_uid, os.getuid())


@row("a pipe of its own, full, with its size")
def own_full() -> None:
    reader, writer = os.pipe()
    fcntl.fcntl(writer, F_SETPIPE_SZ, 16384)
    os.set_blocking(writer, False)
    while calm():
        data = os.urandom(16384)
        equal(os.write(writer, data), 16384)
        step()
        equal(fcntl.fcntl(reader, F_GETPIPE_SZ), 16384, "the size")
        equal(os.read(reader, 20000) == data, True, "the data")


@row("O_DIRECT: packets keep their boundaries")
def packets() -> None:
    reader, writer = os.pipe2(os.O_DIRECT)
    while calm():
        os.write(writer, b"one")
        os.write(writer, b"second")
        step()
        equal(os.read(reader, 100), b"one")
        equal(os.read(reader, 100), b"second")


@row("O_DIRECT: packets to and from another process at home", "forks")
def packets_relayed() -> None:
    out_reader, out_writer = os.pipe2(os.O_DIRECT)
    back_reader, back_writer = os.pipe2(os.O_DIRECT)

    def mover() -> None:
        os.close(out_reader), os.close(back_writer)
        for _turn in turns():
            os.write(out_writer, b"one"), os.write(out_writer, b"second")
            equal(os.read(back_reader, 100), b"one")
            equal(os.read(back_reader, 100), b"second")
            equal(fcntl.fcntl(out_writer, fcntl.F_GETFL) & os.O_DIRECT, os.O_DIRECT, "the mode")

    def peer() -> None:
        os.close(out_writer), os.close(back_reader)
        while packet := os.read(out_reader, 100):
            os.write(back_writer, packet)

    with_peer(mover, peer)


@row("pipes made at every place, kept to the next")
def made_away() -> None:
    kept: list[tuple[int, int]] = []
    for _turn in turns():
        for reader, writer in kept:
            equal(os.read(reader, 10), b"kept")
            os.write(writer, b"kept")
        kept.append(os.pipe())
        os.write(kept[-1][1], b"kept")


@row("FIFO: another process at home at the other end", "forks")
def fifo() -> None:
    os.mkfifo("fifo"), os.mkfifo("answer")

    def mover() -> None:
        out, back = os.open("fifo", os.O_WRONLY), os.open("answer", os.O_RDONLY)
        inode = os.stat("fifo").st_ino
        for turn in turns():
            os.write(out, b"%d" % turn)
            equal(os.read(back, 10), b"%d" % turn)
            equal(os.fstat(out).st_ino, inode, "its inode")
            equal(os.readlink(f"/proc/self/fd/{out}"), os.path.abspath("fifo"), "its name")

    def peer() -> None:
        source, back = os.open("fifo", os.O_RDONLY), os.open("answer", os.O_WRONLY)
        while data := os.read(source, 100):
            os.write(back, data)

    with_peer(mover, peer)


def rest_of(fd: int) -> bytes:
    got = b""
    while select.select([fd], [], [], 10)[0]:
        if not (part := os.read(fd, 2)):
            os.close(fd)
            return got
        got += part
    raise AssertionError(f"no end after {got!r}")


@row("the end of a FIFO whose writer has gone before a move, or right after it was opened away")
def fifo_end() -> None:
    def written(name: str) -> int:
        os.mkfifo(name)
        calm(f"(echo words > {name}) > /dev/null 2>&1 &")
        fd = os.open(name, os.O_RDONLY)
        equal(os.read(fd, 2), b"wo")
        return fd

    before, emptied = written("before"), written("emptied")
    equal(os.read(emptied, 4), b"rds\n")
    for turn in turns():
        equal(rest_of(before), b"rds\n")
        equal(rest_of(written(f"at-once-{turn}")), b"rds\n")
        before = written(f"before-{turn}")
    equal(rest_of(emptied), b"")


@row("a FIFO between a process and its child, which move together")
def fifo_inside() -> None:
    os.mkfifo("inside"), os.mkfifo("back")
    child = os.fork()
    if child == 0:
        with open("inside", "rb", buffering=0) as source, open("back", "wb", buffering=0) as back:
            while data := source.read(100):
                back.write(data)
        os._exit(5)
    with open("inside", "wb", buffering=0) as out, open("back", "rb", buffering=0) as answer:
        os.unlink("back")
        for turn in turns():
            out.write(b"%d" % turn)
            equal(answer.read(10), b"%d" % turn)
    equal(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 5)


@row("a FIFO of its own, open for both, with data in it")
def fifo_own() -> None:
    os.mkfifo("own")
    both = os.open("own", os.O_RDWR)
    while calm():
        os.write(both, b"in the FIFO")
        step()
        equal(os.read(both, 100), b"in the FIFO")


@row("FIFO opened while away", "forks")
def fifo_away() -> None:
    os.mkfifo("fifo")
    gate_out, gate_in = os.pipe()
    heard_out, heard_in = os.pipe()

    def mover() -> None:
        os.close(gate_out), os.close(heard_in)
        for _turn in turns():
            os.write(gate_in, b"x")
            fd = os.open("fifo", os.O_WRONLY)
            os.write(fd, b"hello")
            os.close(fd)
            equal(os.read(heard_out, 1), b"x", "a reader who has closed the FIFO")

    def peer() -> None:
        os.close(gate_in), os.close(heard_out)
        while os.read(gate_out, 1):
            with open("fifo", "rb") as file:
                if (data := file.read()) != b"hello":
                    say(f"fail home read {data!r}")
            os.write(heard_in, b"x")

    with_peer(mover, peer)


@row("a FIFO that is opened without blocking while away hears one writer at home after the other")
def fifo_without_blocking() -> None:
    os.mkfifo("fifo")
    for _ in turns():
        for writer in range(3):
            fd = os.open("fifo", os.O_RDONLY | os.O_NONBLOCK)
            calm(f"(echo {writer} > fifo) > /dev/null 2>&1 &")
            equal(rest_of(fd), b"%d\n" % writer)


@row("a FIFO that is opened again and again, as `while true; do cat fifo; done` does, ends each time")
def fifo_again() -> None:
    os.mkfifo("fifo")
    for _ in turns():
        for writer in range(3):
            calm(f"(echo {writer} > fifo) > /dev/null 2>&1 &")
            equal(rest_of(os.open("fifo", os.O_RDONLY)), b"%d\n" % writer)


@row("FIFOs opened at every place, and written to at the next")
def fifos_kept() -> None:
    kept: list[tuple[Path, int]] = []
    for turn in turns():
        for copy, fd in kept:
            os.write(fd, b"%d" % turn)
            eventually(lambda copy=copy, turn=turn: copy.read_text().endswith(str(turn)), "what was written")
        os.mkfifo(f"fifo-{turn}")
        (copy := Path(f"copy-{turn}")).touch()
        calm(f"(cat fifo-{turn} > {copy}) > /dev/null 2>&1 &")
        kept.append((copy, os.open(f"fifo-{turn}", os.O_WRONLY)))


@row("an eventfd and its count")
def eventfd() -> None:
    fd = os.eventfd(5, os.EFD_NONBLOCK)
    for _turn in turns():
        equal(os.eventfd_read(fd), 5)
        os.eventfd_write(fd, 5)


@row("eventfds that count as semaphores: one of before, shared with a child and watched, and one made while away")
def semaphores() -> None:
    shared, answers = os.eventfd(7, os.EFD_SEMAPHORE), os.eventfd(0, os.EFD_SEMAPHORE | os.EFD_NONBLOCK)

    child = os.fork()
    while child == 0:
        os.eventfd_write(answers, os.eventfd_read(shared))
    watcher = select.epoll()
    watcher.register(answers, select.EPOLLIN)
    own = None
    expected = 7
    for turn in turns():
        for _ in range(expected):
            equal(watcher.poll(20), [(answers, select.EPOLLIN)])
            equal(os.eventfd_read(answers), 1)
        equal(watcher.poll(0), [])
        if own is not None:
            equal([os.eventfd_read(own) for _ in range(3)], [1, 1, 1])
            equal(select.select([own], [], [], 0)[0], [])
        own = own or os.eventfd(0, os.EFD_SEMAPHORE | os.EFD_NONBLOCK)
        os.eventfd_write(own, 3)
        expected = turn + 2
        os.eventfd_write(shared, expected)
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)


@row("epoll sets and event counters made at every place, and changed at the next")
def events_away() -> None:
    made = []
    for turn in turns():
        for watcher, counter, reader, writer in made:
            equal(watcher.poll(0), [(counter, select.EPOLLIN)])
            os.write(writer, b"x")
            equal(sorted(watcher.poll(20)), sorted([(counter, select.EPOLLIN), (reader, select.EPOLLIN)]))
            equal(os.read(reader, 10), b"x")
            equal(os.eventfd_read(counter), turn - 1)
            os.eventfd_write(counter, turn)
            watcher.modify(reader, select.EPOLLIN | select.EPOLLPRI)
        watcher, counter = select.epoll(), os.eventfd(turn)
        reader, writer = os.pipe()
        for one in (reader, counter):
            watcher.register(one, select.EPOLLIN)
        made.append((watcher, counter, reader, writer))


@row("empty packets among those that wait in a pair of its own")
def empty_packets() -> None:
    queues = [[b"", b"a", b"", b"", b"bc", b""], [b""]]
    pairs = [socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) for _ in queues]
    while calm():
        for (sender, _), queue in zip(pairs, queues, strict=True):
            for packet in queue:
                sender.send(packet)
        step()
        for (_, reader), queue in zip(pairs, queues, strict=True):
            equal([reader.recv(10) for _ in queue], queue)
            equal(select.select([reader], [], [], 0)[0], [])


if __name__ == "__main__":
    main()
