"""Pipes and event descriptors of which the process has both ends."""

import fcntl
import os
import select
import signal
import socket

from steps import calm, equal, main, row, step, turns, with_peer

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
