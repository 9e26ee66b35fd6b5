"""Sockets that a forked child has inherited from its parent, which stays at home."""

import os
import select
import socket
from collections.abc import Callable
from functools import partial

from steps import during, equal, main, row, turns, with_peer


def moved_idly(closed: socket.socket, exchange: Callable[[int], None]) -> None:
    """Run `exchange` in the parent while an idle child, which has closed its copy of `closed`, is moved."""
    stop_out, stop_in = os.pipe()

    def mover() -> None:
        closed.close(), os.close(stop_out)
        for _ in turns():
            during()
        os.write(stop_in, b"x")

    def peer() -> None:
        number = 0
        while not select.select([stop_out], [], [], 0.001)[0]:
            number += 1
            exchange(number)

    with_peer(mover, peer)


def say_and_hear(home: socket.socket, away: socket.socket, number: int) -> None:
    home.sendall(b"%d" % number)
    equal(away.recv(100), b"%d" % number)


def two_servers() -> tuple[socket.socket, socket.socket, socket.socket, socket.socket]:
    """A TCP listener, a unix listener, and both ends of a connection to the former, the client's end first."""
    server, named = socket.create_server(("127.0.0.1", 0)), socket.socket(socket.AF_UNIX)
    named.bind("inherited")
    named.listen()
    calling = socket.create_connection(server.getsockname())
    return server, named, calling, server.accept()[0]


@row("a connection that it has inherited and does not use stays its parent's", "forks")
def unused() -> None:
    away, home = socket.socketpair()
    away.settimeout(20)
    moved_idly(home, partial(say_and_hear, home, away))


@row("a socketpair both ends of which it has inherited stays in use at both places", "forks")
def pair() -> None:
    left, right = socket.socketpair()

    def mover() -> None:
        for turn in turns():
            left.sendall(b"%d" % turn)
            equal(left.recv(100), b"seen %d" % turn)
        left.sendall(b"end")

    def peer() -> None:
        while (data := right.recv(100)) != b"end":
            right.sendall(b"seen " + data)

    with_peer(mover, peer)


@row("connections and servers that it has in common with its parent serve it when it waits", "forks")
def used() -> None:
    server, named, calling, called = two_servers()
    away, stays = socket.socketpair()
    ask_out, ask_in = os.pipe()
    server.settimeout(60), named.settimeout(60)

    def mover() -> None:
        stays.close(), called.close(), os.close(ask_out)
        for turn in turns():
            os.write(ask_in, b"x")
            for one in (away, calling):
                equal(one.recv(100), b"%d" % turn)
            for one in (server, named):
                with one.accept()[0] as end:
                    equal(end.recv(100), b"call")
        os.close(ask_in)

    def peer() -> None:
        os.close(ask_in)
        turn = 0
        while os.read(ask_out, 1):
            turn += 1
            for one in (stays, called):
                one.sendall(b"%d" % turn)
            for one in (server, named):
                with socket.socket(one.family) as caller:
                    caller.connect(one.getsockname())
                    caller.sendall(b"call")

    with_peer(mover, peer)


@row("connections and servers that it has inherited and does not use stay its parent's", "forks")
def servers_unused() -> None:
    server, named, away, home = two_servers()
    for one in (away, server, named):
        one.settimeout(20)

    def exchange(number: int) -> None:
        say_and_hear(home, away, number)
        for one in (server, named):
            with socket.socket(one.family) as calling:
                calling.connect(one.getsockname())
                one.accept()[0].close()

    moved_idly(home, exchange)


if __name__ == "__main__":
    main()
