"""Connected unix sockets whose peer is a process at home."""

import hashlib
import os
import select
import signal
import socket
import struct
from collections.abc import Callable

from steps import calm, during, equal, eventually, main, row, say, step, turns, with_peer

SIZE = 20 << 20


def with_pair(
    mover: Callable[[socket.socket], None], peer: Callable[[socket.socket], None], kind: int = socket.SOCK_STREAM
) -> None:
    """`mover` has one end of a pair of this type, `peer` at home the other."""
    away, home = socket.socketpair(socket.AF_UNIX, kind)

    def moved() -> None:
        home.close()
        mover(away)

    def stays() -> None:
        away.close()
        peer(home)

    with_peer(moved, stays)


@row("a stream of 20 MB in both directions loses, doubles and reorders nothing while moving", "forks")
def stream() -> None:
    def mover(away: socket.socket) -> None:
        passed = 0
        while calm():
            during()
            wanted = min(passed + SIZE // 4, SIZE)
            while passed < wanted:
                data = away.recv(30000)
                away.sendall(data)
                passed += len(data)
        while data := away.recv(65536):
            away.sendall(data)

    def peer(home: socket.socket) -> None:
        sent, got = hashlib.sha256(), hashlib.sha256()
        home.setblocking(False)
        left, size = SIZE, 0
        while True:
            readable, writable, _ = select.select([home], [home] if left else [], [])
            if writable:
                block = os.urandom(min(left, 30000))
                count = home.send(block)
                sent.update(block[:count])
                left -= count
                if not left:
                    home.shutdown(socket.SHUT_WR)
            if readable:
                data = home.recv(65536)
                if not data:
                    break
                got.update(data)
                size += len(data)
        if size != SIZE or sent.digest() != got.digest():
            say(f"fail {size} bytes came back, equal: {sent.digest() == got.digest()}")

    with_pair(mover, peer)


def echo(home: socket.socket) -> None:
    while (data := home.recv(100000)) != b"end":
        home.send(data)


@row("packets (SOCK_SEQPACKET) keep their boundaries, also those on their way", "forks")
def seqpackets() -> None:
    sizes = 3, 50000, 1

    def mover(away: socket.socket) -> None:
        while calm():
            for size in sizes:
                away.send(b"x" * size)
            step()
            for size in sizes:
                equal(away.recv(100000), b"x" * size)
        away.send(b"end")

    with_pair(mover, echo, socket.SOCK_SEQPACKET)


@row("data lying in a socket before the move are read after it", "forks")
def waiting_data() -> None:
    def mover(away: socket.socket) -> None:
        while calm():
            away.send(b"ten bytes.")
            eventually(lambda: select.select([away], [], [], 0)[0], "data")
            step()
            equal(away.recv(4), b"ten ")
            step()
            equal(away.recv(100), b"bytes.")
        away.send(b"end")

    with_pair(mover, echo)


@row("shutdown of one direction, away, while the other goes on", "forks")
def half_closed() -> None:
    def mover(away: socket.socket) -> None:
        step()
        away.send(b"all")
        away.shutdown(socket.SHUT_WR)
        for turn in range(3):
            equal(away.recv(1), b"%d" % turn)
            step()
            try:
                away.send(b"more")
                raise AssertionError("sent after shutdown")
            except BrokenPipeError:
                pass
        equal(away.recv(1), b"")

    def peer(home: socket.socket) -> None:
        data = b""
        while part := home.recv(100):
            data += part
        if data != b"all":
            say(f"fail home read {data!r}")
        home.send(b"012")
        home.close()

    with_pair(mover, peer)


@row("end of file, EPIPE, SIGPIPE and POLLHUP when home closes its end", "forks")
def closed_at_home() -> None:
    def mover(away: socket.socket) -> None:
        got: list[int] = []
        signal.signal(signal.SIGPIPE, lambda number, frame: got.append(number))
        step()
        away.send(b"x")
        equal(away.recv(10), b"last")
        equal(away.recv(10), b"")
        for _ in turns():
            poll = select.poll()
            poll.register(away, select.POLLIN)
            eventually(lambda poll=poll: poll.poll(0)[0][1] == select.POLLIN | select.POLLHUP, "POLLHUP")
            got.clear()
            try:
                os.write(away.fileno(), b"x")
                raise AssertionError("written to nobody")
            except BrokenPipeError:
                eventually(lambda: got == [signal.SIGPIPE], "SIGPIPE")

    def peer(home: socket.socket) -> None:
        home.recv(1)
        home.send(b"last")
        home.close()

    with_pair(mover, peer)


@row("home sees end of file when the last holder of the socket closes it, and not before", "forks")
def closed_away() -> None:
    far, shared = socket.socketpair()
    gate_out, gate_in = os.pipe()

    def mover() -> None:
        far.close(), os.close(gate_in)
        step()
        shared.send(b"away,")
        shared.close()
        equal(os.read(gate_out, 1), b"x")
        while step():
            pass

    def peer() -> None:
        data = far.recv(100)
        if select.select([far], [], [], 1)[0]:
            say("fail it has ended although home has it, too")
        shared.send(b"home")
        shared.close()
        while part := far.recv(100):
            data += part
        if data != b"away,home":
            say(f"fail home read {data!r}")
        os.write(gate_in, b"x")

    with_peer(mover, peer)


@row("a writer waits while home does not read, moves, and goes on", "forks")
def full() -> None:
    gate_out, gate_in = os.pipe()

    def mover(away: socket.socket) -> None:
        os.close(gate_out)
        away.setblocking(False)
        sent = 0
        try:
            while sent < 64 << 20:
                sent += away.send(b"x" * 4096)
            raise AssertionError("the socket is never full")
        except BlockingIOError:
            away.setblocking(True)
        os.write(gate_in, b"x")
        during()
        away.sendall(b"x" * ((4 << 20) - sent))
        while step():
            pass

    def peer(home: socket.socket) -> None:
        os.close(gate_in)
        os.read(gate_out, 1)
        size = 0
        select.select([], [], [], 3)
        while size < 4 << 20:
            size += len(home.recv(65536))

    with_pair(mover, peer)


@row("poll, epoll, non-blocking reads and receive timeouts", "forks")
def readiness() -> None:
    def mover(away: socket.socket) -> None:
        away.setblocking(False)
        epoll = select.epoll()
        epoll.register(away, select.EPOLLIN)
        timed = socket.socket(fileno=os.dup(away.fileno()))
        for _ in turns():
            try:
                away.recv(1)
                raise AssertionError("read from an empty socket")
            except BlockingIOError:
                pass
            equal(select.select([away], [], [], 0.05)[0], [])
            away.send(b"y")
            equal(epoll.poll(20), [(away.fileno(), select.EPOLLIN)])
            equal(timed.recv(10), b"y")
            # A socket timeout in the kernel, and a flag that changes between two moves.
            away.setblocking(True)
            away.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 0, 50000))
            step()
            try:
                timed.recv(1)
                raise AssertionError("read from an empty socket")
            except BlockingIOError:
                pass
            away.setblocking(False)
            equal(struct.unpack("3i", away.getsockopt(1, socket.SO_PEERCRED, 12))[1:], (os.getuid(), os.getgid()))
        away.send(b"end")

    with_pair(mover, echo)


@row("sockets that are merely open")
def idle() -> None:
    kinds = (socket.SOCK_STREAM, socket.SOCK_SEQPACKET)
    sockets = [socket.socket(socket.AF_UNIX, kind) for kind in kinds]
    while step():
        for sock, kind in zip(sockets, kinds, strict=True):
            equal((sock.getsockname(), sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)), ("", kind))


def served(path: str, kind: socket.SocketKind) -> socket.socket:
    server = socket.socket(socket.AF_UNIX, kind)
    server.bind(path)
    server.listen()
    return server


@row("connections made at every place, kept to the next", "forks")
def calls_everywhere() -> None:
    server = served("server", socket.SOCK_STREAM)

    def mover() -> None:
        server.close()
        calls: list[socket.socket] = []
        for _ in turns():
            calls.append(socket.socket(socket.AF_UNIX))
            calls[-1].connect("server")
            for number, call in enumerate(calls):
                call.sendall(b"%d" % number)
            for number, call in enumerate(calls):
                equal(call.recv(10), b"%d" % number)
        with socket.socket(socket.AF_UNIX) as last:
            last.connect("server")

    def peer() -> None:
        poll, calls = select.poll(), {}
        poll.register(server, select.POLLIN)
        while True:
            for fd, _ in poll.poll():
                if fd == server.fileno():
                    call, _ = server.accept()
                    calls[call.fileno()] = call
                    poll.register(call, select.POLLIN)
                elif data := calls[fd].recv(10):
                    calls[fd].sendall(data)
                else:
                    return

    with_peer(mover, peer)


@row("calls at a listening socket, one of which waits during a move; refused when it is closed", "forks")
def called_everywhere() -> None:
    server = served("server", socket.SOCK_STREAM)

    def mover() -> None:
        calls = [server.accept()[0]]
        while calm():
            calls[0].sendall(b"call")
            equal(select.select([server], [], [], 20)[0], [server])
            step()
            calls.append(server.accept()[0])
            for call in calls:
                call.sendall(b"x")
                equal(call.recv(10), b"x")
        server.close()
        calls[0].sendall(b"end")
        equal(calls[0].recv(10), b"refused")

    def call() -> socket.socket:
        calling = socket.socket(socket.AF_UNIX)
        calling.connect("server")
        return calling

    def is_refused() -> bool:
        try:
            call().close()
        except ConnectionRefusedError:
            return True
        return False

    def peer() -> None:
        server.close()
        calls = [call()]
        while True:
            for calling in select.select(calls, [], [])[0]:
                data = calling.recv(10)
                if data == b"call":
                    calls.append(call())
                elif data == b"end":
                    eventually(is_refused, "a refusal")
                    calling.sendall(b"refused")
                    return
                else:
                    calling.sendall(data)

    with_peer(mover, peer)


if __name__ == "__main__":
    main()
