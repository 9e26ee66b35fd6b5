"""TCP data arrives complete, including large amounts and the last data before a close."""

import hashlib
import os
import select
import socket

from steps import calm, during, equal, main, row, say, step, turns, with_peer

SIZE = 24 << 20


@row("24 MB of TCP in both directions while moving", "forks")
def stream() -> None:
    server = socket.create_server(("127.0.0.1", 0))

    def mover() -> None:
        client = socket.create_connection(server.getsockname())
        passed = 0
        while calm():
            during()
            wanted = min(passed + SIZE // 4, SIZE)
            while passed < wanted:
                data = client.recv(30000)
                client.sendall(data)
                passed += len(data)
        while data := client.recv(65536):
            client.sendall(data)

    def peer() -> None:
        home, _ = server.accept()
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

    with_peer(mover, peer)


@row("24 MB that wait to be read travel along", "forks")
def much_unread() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    data = bytes(range(256)) * (SIZE >> 8)

    def mover() -> None:
        with socket.create_connection(server.getsockname()) as client:
            for turn in turns():
                equal(client.recv(1), data[turn - 1 : turn])
            got = b"".join(iter(lambda: client.recv(1 << 20), b""))
            equal(data.endswith(got) and len(got) > SIZE - 100, True, "the rest")

    def peer() -> None:
        end, _ = server.accept()
        end.sendall(data)
        end.close()

    with_peer(mover, peer)


@row("sendfile to a connection while moving", "forks")
def sendfile() -> None:
    server = socket.create_server(("127.0.0.1", 0))

    def mover() -> None:
        with open("data", "wb") as file:
            file.write(os.urandom(4 << 20))
        for _ in turns():
            with socket.create_connection(server.getsockname()) as client, open("data", "rb") as file:
                during()
                equal(client.sendfile(file), 4 << 20)
        socket.create_connection(server.getsockname()).close()

    def peer() -> None:
        while True:
            end, _ = server.accept()
            got = hashlib.sha256()
            size = 0
            while data := end.recv(65536):
                got.update(data)
                size += len(data)
            if not size:
                return
            with open("data", "rb") as file:
                if got.digest() != hashlib.sha256(file.read()).digest():
                    say(f"fail home read {size} other bytes")

    with_peer(mover, peer)


@row("what was said before close arrives although it moves at once", "forks")
def last_words() -> None:
    server = socket.create_server(("127.0.0.1", 0))

    def mover() -> None:
        for _ in turns():
            client = socket.create_connection(server.getsockname(), timeout=20)
            client.sendall(b"x" * 2000000)
            client.close()
        socket.create_connection(server.getsockname()).close()

    def peer() -> None:
        while True:
            end, _ = server.accept()
            select.select([], [], [], 1.0)
            size = 0
            while data := end.recv(65536):
                size += len(data)
            if not size:
                return
            if size != 2000000:
                say(f"fail home read {size} bytes")

    with_peer(mover, peer)


def read_last_words(*, both_end: bool) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        while calm():
            client = socket.create_connection(server.getsockname())
            called, _ = server.accept()
            if both_end:
                client.sendall(b"all")
                client.shutdown(socket.SHUT_WR)
                equal((called.recv(20), called.recv(20)), (b"all", b""))
            called.sendall(b"last words")
            called.close()
            step()
            equal((client.recv(20), client.recv(20)), (b"last words", b""))
            client.close()


@row("what a peer had said before it closed is read after a move")
def last_words_unread() -> None:
    read_last_words(both_end=False)


@row("what a peer had said is read after a move, when both had said all")
def both_ended_unread() -> None:
    read_last_words(both_end=True)


@row("IPv4 through IPv6 sockets, as Java has it: a call to itself right after it begins to listen")
def mapped_addresses() -> None:
    for _ in turns():
        with socket.socket(socket.AF_INET6) as server, socket.socket(socket.AF_INET6) as client:
            for end in (server, client):
                end.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            server.bind(("::ffff:127.0.0.1", 0))
            server.listen()
            client.connect(server.getsockname())
            called, _ = server.accept()
            called.sendall(b"hello")
            called.close()
            equal((client.recv(20), client.recv(20)), (b"hello", b""))


@row("shutdown of one direction of TCP while the other goes on", "forks")
def half_closed() -> None:
    server = socket.create_server(("127.0.0.1", 0))

    def mover() -> None:
        client = socket.create_connection(server.getsockname(), timeout=20)
        step()
        client.send(b"all")
        client.shutdown(socket.SHUT_WR)
        for turn in range(3):
            equal(client.recv(1), b"%d" % turn)
            step()
            try:
                client.send(b"more")
                raise AssertionError("sent after shutdown")
            except BrokenPipeError:
                pass
        equal(client.recv(1), b"")

    def peer() -> None:
        end, _ = server.accept()
        data = b""
        while part := end.recv(100):
            data += part
        if data != b"all":
            say(f"fail home read {data!r}")
        end.send(b"012")
        end.close()

    with_peer(mover, peer)


if __name__ == "__main__":
    main()
