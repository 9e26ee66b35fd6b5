"""Unconnected unix datagram sockets with a name: any process can send to them, and replies go to its name."""

import errno
import itertools
import os
import select
import socket
from collections.abc import Callable

from steps import calm, during, equal, eventually, main, row, say, step, turns, with_peer

PATHS: tuple[str | bytes, ...] = ("server", "client")
ABSTRACT: tuple[str | bytes, ...] = (b"\0%d server" % os.getpid(), b"\0%d client" % os.getpid())
OTHER = {name: other for names in (PATHS, ABSTRACT) for name, other in (names, names[::-1])}


def bound(name: str | bytes) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    sock.bind(name)
    sock.settimeout(300)  # a peer waits through whole moves, which take minutes on an emulated machine
    return sock


def apart(
    mover: Callable[[socket.socket], None],
    peer: Callable[[socket.socket], None],
    names: tuple[str | bytes, ...] = PATHS,
) -> None:
    """`mover` has a socket named "server" and `peer`, at home, one named "client".  Both are bound beforehand."""
    server, client = map(bound, names)

    def moved() -> None:
        client.close()
        mover(server)

    def stays() -> None:
        server.close()
        peer(client)

    with_peer(moved, stays)


def serve(server: socket.socket) -> None:
    """Reply to each datagram with its content and sender; finally send "end"."""
    while calm():
        for _ in range(5):
            data, sender = server.recvfrom(100)
            server.sendto(data + b" by %r" % sender, sender)
        step()
    for _ in range(3):  # or the client might send one of them to a closed socket
        server.recv(100)
    server.sendto(b"end", OTHER[server.getsockname()])


def ask(client: socket.socket) -> None:
    """Send requests to the server, three at a time, until it sends "end"."""
    own = client.getsockname()
    for number in range(3):
        client.sendto(b"%d" % number, OTHER[own])
    for number in itertools.count():
        data, sender = client.recvfrom(200)
        equal(sender, OTHER[own], "who answers")
        if data == b"end":
            return
        equal(data, b"%d by %r" % (number, own), "the answer")
        client.sendto(b"%d" % (number + 3), OTHER[own])


def echo(client: socket.socket) -> None:
    """Echo each datagram to its sender until "end" arrives."""
    while (told := client.recvfrom(100))[0] != b"end":
        client.sendto(*told)


@row("a server hears from a client at home, and answers, each by the other's name", "forks")
def server() -> None:
    apart(serve, ask)


@row("the same by abstract names", "forks")
def abstract() -> None:
    apart(serve, ask, ABSTRACT)


@row("datagrams that wait during a move keep order, boundaries and senders", "forks")
def waiting() -> None:
    def mover(server: socket.socket) -> None:
        while calm():
            server.sendto(b"go", "client")
            eventually(lambda: select.select([server], [], [], 0)[0], "a datagram")
            equal(server.recvfrom(100), (b"0", "client"))
            step()
            for expected in ((b"", "client"), (b"x" * 50000, None), (b"3", "client")):
                equal(server.recvfrom(60000), expected)
            equal(server.getsockname(), "server")
        server.sendto(b"end", "client")

    def peer(client: socket.socket) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as nameless:
            while client.recv(100) != b"end":
                client.sendto(b"0", "server"), client.sendto(b"", "server")
                nameless.sendto(b"x" * 50000, "server"), client.sendto(b"3", "server")

    apart(mover, peer)


@row("a thousand datagrams while moving: none is lost, doubled or out of order", "forks")
def many() -> None:
    count = 1000

    def mover(server: socket.socket) -> None:
        heard = 0
        while calm():
            during()
            for _ in range(count // 5 if heard + count // 5 <= count else 0):
                data, sender = server.recvfrom(100)
                equal((data, sender), (b"%d" % heard, "client"))
                server.sendto(data, "client")
                heard += 1
        while heard < count:
            equal(server.recv(100), b"%d" % heard)
            server.sendto(b"%d" % heard, "client")
            heard += 1

    def peer(client: socket.socket) -> None:
        heard = sent = 0
        while heard < count:
            if sent < count and sent - heard < 5:
                client.sendto(b"%d" % sent, "server")
                sent += 1
            else:
                data, sender = client.recvfrom(100)
                if (data, sender) != (b"%d" % heard, "server"):
                    say(f"fail {data!r} of {sender!r} instead of {heard}")
                heard += 1

    apart(mover, peer)


@row("two sockets of one process, and one of its child, talk by their names")
def each_other() -> None:
    sockets = [bound("one"), bound("two"), bound("child")]
    if os.fork() == 0:
        while (told := sockets[2].recvfrom(100))[0] != b"end":
            sockets[2].sendto(*told)
        os._exit(0)
    for turn in turns():
        for at, to in ((0, "two"), (1, "one")):
            sockets[at].sendto(b"%d" % turn, to)
            equal(sockets[1 - at].recvfrom(100), (b"%d" % turn, sockets[at].getsockname()))
            sockets[at].sendto(b"%d" % turn, "child")
            equal(sockets[at].recvfrom(100), (b"%d" % turn, "child"))
    sockets[0].sendto(b"end", "child")
    os.wait()


@row("a client that has a name and is connected, and a server away that answers it by that", "forks")
def connected_client() -> None:
    def peer(client: socket.socket) -> None:
        client.connect("server")
        ask(client)

    apart(serve, peer)


@row("sockets bound at every place, kept to the next, talk with a server at home", "forks")
def bound_away() -> None:
    def mover(server: socket.socket) -> None:
        sockets = [server]
        for turn in turns():
            name = f"{turn}"
            sockets.append(bound(name))
            os.chmod(name, 0o600)
            for sock in sockets:
                sock.sendto(b"%d" % turn, "client")
                equal(sock.recvfrom(100), (b"%d" % turn, "client"))
                equal(os.path.exists(sock.getsockname()), True)
        server.sendto(b"end", "client")

    apart(mover, echo)


@row("a client that gets its name and is connected while away, and asks a server at home", "forks")
def connected_away() -> None:
    def mover(_: socket.socket) -> None:
        for turn in turns():
            with bound(f"{turn}") as sock:
                sock.connect("client")
                for data in (b"one", b"two"):
                    sock.send(data)
                    equal(sock.recv(100), data)
        with bound("last") as sock:
            sock.sendto(b"end", "client")

    apart(mover, echo)


@row("more waits than a socket holds at home; other sockets get names and answers meanwhile", "forks")
def overfull() -> None:
    def mover(server: socket.socket) -> None:
        server.sendto(b"fill", "client")
        sockets = []
        for turn in turns():
            sockets.append(bound(f"{turn}"))
            for sock in sockets:
                sock.sendto(b"%d" % turn, "client")
                equal(sock.recvfrom(100), (b"%d" % turn, "client"))
            server.sendto(b"fill", "client")
        with bound("last") as sock:
            sock.sendto(b"count", "client")
            for number in range(int(sock.recv(100))):
                equal(server.recvfrom(100), (b"%d" % number, "client"))
        server.sendto(b"end", "client")

    def peer(client: socket.socket) -> None:
        count = 0
        while (told := client.recvfrom(100))[0] != b"end":
            if told[0] == b"fill":
                client.setblocking(False)
                try:
                    for _ in range(20):
                        client.sendto(b"%d" % count, "server")
                        count += 1
                except BlockingIOError:
                    pass
                client.settimeout(30)
            else:
                client.sendto(b"%d" % count if told[0] == b"count" else told[0], told[1])

    apart(mover, peer)


@row("an abstract name in use at home cannot be bound, others can", "forks")
def taken() -> None:
    held = bound(ABSTRACT[1])

    def mover(server: socket.socket) -> None:
        held.close()
        sockets = [server]
        for turn in turns():
            try:
                bound(ABSTRACT[1])
                raise AssertionError("two have one name")
            except OSError as error:
                equal(error.errno, errno.EADDRINUSE)
            sockets.append(bound(b"\0%d %d" % (os.getpid(), turn)))
            for sock in sockets:
                sock.sendto(b"%d" % turn, "client")
                equal(sock.recvfrom(100), (b"%d" % turn, "client"))
        server.sendto(b"end", "client")

    apart(mover, echo)


@row("no receiver: the same errors as at home", "forks")
def nobody() -> None:
    def mover(server: socket.socket) -> None:
        bound("closed").close()
        for _ in turns():
            for name, error in (("none", FileNotFoundError), ("closed", ConnectionRefusedError)):
                try:
                    server.sendto(b"x", name)
                    raise AssertionError(f"{name} has taken a datagram")
                except error:
                    pass
        server.sendto(b"end", "client")
        equal(server.recv(100), b"closing")
        server.close()

    def peer(client: socket.socket) -> None:
        select.select([client], [], [])  # for all moves, which may take longer than the socket's time-out
        equal(client.recv(100), b"end")
        client.sendto(b"closing", "server")

        def is_refused() -> bool:
            try:
                client.sendto(b"x", "server")
            except ConnectionRefusedError:
                return True
            return False

        eventually(is_refused, "a refusal")

    apart(mover, peer)


@row("a unix socket was bound to a relative path and then renamed")
def renamed_relative() -> None:
    server = socket.socket(socket.AF_UNIX)
    server.bind("before")
    server.listen()
    os.rename("before", "after")
    for _ in turns():
        with socket.socket(socket.AF_UNIX) as call:
            call.connect("after")
            server.accept()[0].close()


if __name__ == "__main__":
    main()
