"""Socket options and socket names."""

import fcntl
import os
import select
import signal
import socket
import struct
from collections.abc import Callable

from steps import equal, eventually, main, row, step, turns, with_peer

Pair = tuple[socket.socket, socket.socket]
Options = dict[tuple[int, int], int | bytes]
TIMESTAMP, LOCKED_BUFFERS, PACKET_INFO, RECEIVE_TTL = 29, 72, 8, 12
COMMON: Options = {
    (socket.SOL_SOCKET, socket.SO_LINGER): struct.pack("ii", 1, 7),
    (socket.SOL_SOCKET, socket.SO_RCVTIMEO): struct.pack("ll", 3, 0),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE): 1,
    (socket.SOL_SOCKET, socket.SO_REUSEADDR): 1,
    (socket.SOL_SOCKET, socket.SO_RCVBUF): 50000,
    (socket.SOL_SOCKET, socket.SO_SNDBUF): 60000,
    (socket.SOL_SOCKET, socket.SO_RCVLOWAT): 3,
    (socket.SOL_SOCKET, TIMESTAMP): 1,
}
OF_TCP: Options = {
    (socket.SOL_SOCKET, socket.SO_PRIORITY): 3,
    (socket.IPPROTO_IP, socket.IP_TTL): 33,
    (socket.IPPROTO_TCP, socket.TCP_NODELAY): 1,
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE): 77,
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT): 9000,
    (socket.IPPROTO_TCP, socket.TCP_CONGESTION): b"reno",
}
OF_UDP: Options = {
    (socket.SOL_SOCKET, socket.SO_BROADCAST): 1,
    (socket.IPPROTO_IP, socket.IP_TOS): 16,
    (socket.IPPROTO_IP, socket.IP_MULTICAST_TTL): 4,
    (socket.IPPROTO_IP, PACKET_INFO): 1,
    (socket.IPPROTO_IP, RECEIVE_TTL): 1,
}


def tcp_pair() -> Pair:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return socket.create_connection(server.getsockname()), server.accept()[0]


def keep_options(*, are_set_away: bool) -> None:
    (tcp, far_tcp), (unix, far_unix), (untouched, _far) = tcp_pair(), socket.socketpair(), tcp_pair()

    def mover() -> None:
        for far in (far_tcp, far_unix, _far):
            far.close()
        udp, server = socket.socket(type=socket.SOCK_DGRAM), socket.create_server(("127.0.0.1", 0))
        udp.bind(("127.0.0.1", 0))
        own, _other = socket.socketpair()
        wishes = {tcp: OF_TCP, server: OF_TCP, udp: OF_UDP, unix: {}, own: {(socket.SOL_SOCKET, socket.SO_PASSCRED): 1}}
        if are_set_away:
            step()
        before = {(untouched, (socket.SOL_SOCKET, LOCKED_BUFFERS)): bytes(4)}
        for sock, options in wishes.items():
            for name, value in (COMMON | options).items():
                sock.setsockopt(*name, value)
                before[sock, name] = sock.getsockopt(*name, 16)
        for _ in turns():
            for (sock, name), told in before.items():
                equal(sock.getsockopt(*name, 16), told, f"option {name} of descriptor {sock.fileno()}")

    def peer() -> None:
        for sock in (tcp, unix, untouched):
            sock.close()

    with_peer(mover, peer)


@row("options of TCP, UDP and unix sockets stay", "forks")
def set_before() -> None:
    keep_options(are_set_away=False)


@row("so do those that it gives its old sockets while away", "forks")
def set_away() -> None:
    keep_options(are_set_away=True)


def signalled(pair: Callable[[], Pair]) -> None:
    near, far = pair()

    def mover() -> None:
        far.close()
        signals: list[int] = []
        signal.signal(signal.SIGIO, lambda signo, _: signals.append(signo))
        fcntl.fcntl(near, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(near, fcntl.F_SETFL, os.O_ASYNC)
        for _ in turns():
            equal(fcntl.fcntl(near, fcntl.F_GETFL) & os.O_ASYNC, os.O_ASYNC, "the flag")
            equal(fcntl.fcntl(near, fcntl.F_GETOWN), os.getpid(), "the owner")
            signals.clear()
            near.send(b"x")
            eventually(lambda: signals, "SIGIO")
            equal(near.recv(1), b"x")

    def peer() -> None:
        near.close()
        while data := far.recv(1):
            far.send(data)

    with_peer(mover, peer)


@row("a TCP connection with O_ASYNC sends SIGIO", "forks")
def sigio_tcp() -> None:
    signalled(tcp_pair)


@row("so does a unix socket to home", "forks")
def sigio_unix() -> None:
    signalled(socket.socketpair)


@row("a connection that it closes with SO_LINGER and no time is reset", "forks")
def linger() -> None:
    pairs, (ours, theirs) = [tcp_pair() for _ in range(4)], socket.socketpair()

    def mover() -> None:
        for _, far in pairs:
            far.close()
        ours.recv(1)
        for (near, _), _turn in zip(pairs, turns(), strict=False):
            near.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            near.close()
            ours.send(b"?")
            equal(ours.recv(9), b"reset")

    def peer() -> None:
        for sock in (ours, *(near for near, _ in pairs)):
            sock.close()
        theirs.send(b"!")
        for _, far in pairs:
            if theirs.recv(1):
                try:
                    theirs.send(far.recv(1) or b"end")
                except ConnectionResetError:
                    theirs.send(b"reset")

    with_peer(mover, peer)


@row("two servers at one port (SO_REUSEPORT) get all calls, and stay two")
def reuse_port() -> None:
    first = socket.create_server(("127.0.0.1", 0), reuse_port=True)
    servers = [first, socket.create_server(first.getsockname(), reuse_port=True)]
    port = first.getsockname()[1]
    for _ in turns(f"bash -c 'for i in 1 2 3 4 5 6 7 8; do echo $i > /dev/tcp/127.0.0.1/{port}; done'"):
        said = []
        while len(said) < 8 and (called := select.select(servers, [], [], 10)[0]):
            with called[0].accept()[0] as call:
                said.append(int(call.recv(9)))
        equal(sorted(said), list(range(1, 9)))
        equal(len({os.fstat(server.fileno()).st_ino for server in servers}), 2, "the number of sockets")


@row("connections with a unix socket at home tell its path, as caller and as called", "forks")
def unix_names() -> None:
    path = os.path.abspath("server")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path)
        server.listen()
        calls = [socket.socket(socket.AF_UNIX) for _ in range(2)]
        for call in calls:
            call.connect(path)
        taken = [server.accept()[0] for _ in calls]

    def mover() -> None:
        calls[1].close()
        taken[0].close()
        for _ in turns():
            equal([(one.getsockname(), one.getpeername()) for one in (calls[0], taken[1])], [("", path), (path, "")])
            equal(os.listdir().count("server"), 1, "its files")

    def peer() -> None:
        calls[0].close()
        taken[1].close()

    with_peer(mover, peer)


if __name__ == "__main__":
    main()
