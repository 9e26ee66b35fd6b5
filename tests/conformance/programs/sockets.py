"""Local sockets: pairs, connections to processes at home, passed descriptors."""

import itertools
import os
import select
import socket
import struct

from steps import calm, equal, main, row, say, step, turns, with_peer


@row("a server's socket keeps its name while the server talks with itself over it")
def calls_itself() -> None:
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("server")
        server.listen()
        caller = socket.socket(socket.AF_UNIX)
        caller.connect("server")
        accepted, _ = server.accept()
        for _ in turns():
            caller.sendall(b"x")
            equal(accepted.recv(10), b"x")
            equal(os.path.exists("server"), True)
        caller.close(), accepted.close()


@row("a socketpair of its own, with data in it")
def pair() -> None:
    left, right = socket.socketpair()
    while calm():
        left.send(b"to the right"), right.send(b"to the left")
        step()
        equal(right.recv(100), b"to the right")
        equal(left.recv(100), b"to the left")


@row("a socketpair for packets of its own")
def packet_pair() -> None:
    left, right = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    while calm():
        left.send(b"one"), left.send(b"two")
        step()
        equal((right.recv(100), right.recv(100)), (b"one", b"two"))


@row("socketpairs made at every place, kept to the next")
def pair_away() -> None:
    kept: list[tuple[socket.socket, socket.socket]] = []
    for _ in turns():
        for left, right in kept:
            left.send(b"x")
            equal(right.recv(10), b"x")
        kept.append(socket.socketpair())


@row("a socketpair with another process at home", "forks")
def pair_with_peer() -> None:
    left, right = socket.socketpair()

    def mover() -> None:
        right.close()
        for turn in turns():
            left.send(b"%d" % turn)
            equal(left.recv(100), b"%d" % turn)

    def peer() -> None:
        left.close()
        while data := right.recv(100):
            right.send(data)

    with_peer(mover, peer)


def unix_server(path: str, kind: socket.SocketKind) -> socket.socket:
    server = socket.socket(socket.AF_UNIX, kind)
    server.bind(path)
    if kind is not socket.SOCK_DGRAM:
        server.listen()
    return server


@row("a connection to a unix socket of home, made before", "forks")
def unix_stream() -> None:
    server = unix_server("server", socket.SOCK_STREAM)

    def mover() -> None:
        server.close()
        client = socket.socket(socket.AF_UNIX)
        client.connect("server")
        for turn in turns():
            client.sendall(b"%d" % turn)
            equal(client.recv(100), b"%d" % turn)

    def peer() -> None:
        end, _ = server.accept()
        while data := end.recv(100):
            end.sendall(data)

    with_peer(mover, peer)


@row("datagrams to a unix socket of home", "forks")
def unix_datagram() -> None:
    server = unix_server("server", socket.SOCK_DGRAM)

    def mover() -> None:
        client = unix_server("client", socket.SOCK_DGRAM)
        for turn in turns():
            client.sendto(b"%d" % turn, "server")
            equal(client.recv(100), b"%d" % turn)
        client.sendto(b"end", "server")

    def peer() -> None:
        while (data := server.recv(100)) != b"end":
            server.sendto(data, "client")

    with_peer(mover, peer)


@row("a connection to a unix socket of home, made while away", "forks")
def unix_away() -> None:
    server = unix_server("server", socket.SOCK_STREAM)
    server.settimeout(60)

    def mover() -> None:
        server.close()
        for turn in turns():
            client = socket.socket(socket.AF_UNIX)
            client.connect("server")
            client.sendall(b"%d" % turn)
            equal(client.recv(100), b"%d" % turn)
            client.close()
        client = socket.socket(socket.AF_UNIX)
        client.connect("server")

    def peer() -> None:
        while True:
            end, _ = server.accept()
            data = end.recv(100)
            if not data:
                return
            end.sendall(data)

    with_peer(mover, peer)


@row("connections that cannot be accepted fail as at home", "forks")
def unix_refused() -> None:
    unix_server("dead", socket.SOCK_STREAM).close()
    servers = unix_server("closed", socket.SOCK_STREAM), unix_server("log", socket.SOCK_DGRAM)
    os.chmod("closed", 0)

    def mover() -> None:
        for server in servers:
            server.close()
        for _ in turns():
            for path, error in (
                ("dead", ConnectionRefusedError),
                ("closed", PermissionError),
                ("log", OSError),
                ("none", FileNotFoundError),
            ):
                with socket.socket(socket.AF_UNIX) as calling:
                    try:
                        calling.connect(path)
                        raise AssertionError(f"{path} has answered")
                    except error:
                        pass

    with_peer(mover, lambda: None)


@row("a netlink socket, which tells of home's interfaces")
def netlink() -> None:
    asking = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    asking.settimeout(20)
    for _ in turns():
        asking.sendto(struct.pack("=IHHIIBBHiII", 32, 18, 0x301, 1, 0, 0, 0, 0, 0, 0, 0), (0, 0))
        equal(b"eth1\0" in asking.recv(65536), True, "a list with eth1")
        asking.recv(65536)


@row("a listening unix socket that home reaches while it is away")
def unix_listening() -> None:
    server = unix_server("server", socket.SOCK_STREAM)
    server.settimeout(20)
    command = "python3 -c \"import socket;s=socket.socket(socket.AF_UNIX);s.connect('server');s.send(b'hi')\""
    while step(command):
        end, _ = server.accept()
        equal(end.recv(10), b"hi")
        end.close()
        equal(server.getsockname(), "server")


@row("listening unix sockets made at every place, kept to the next place")
def unix_listening_away() -> None:
    command = "python3 -c \"import socket;s=socket.socket(socket.AF_UNIX);s.connect('PATH');s.send(b'hi')\""
    servers = {}
    for turn in turns():
        servers[f"server-{turn}"] = server = unix_server(f"server-{turn}", socket.SOCK_STREAM)
        server.settimeout(20)
        for name, server in servers.items():
            say("during " + command.replace("PATH", name))
            end, _ = server.accept()
            equal(end.recv(10), b"hi")
            end.close()
            with socket.socket(socket.AF_UNIX) as calling:
                calling.connect(server.getsockname())
                server.accept()[0].close()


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


@row("a unix server that answers and hangs up at once is heard", "forks")
def answers_at_once() -> None:
    server = unix_server("server", socket.SOCK_STREAM)

    def mover() -> None:
        for word in itertools.chain((b"hello" for _ in turns() for _ in range(20)), [b"end"]):
            with server.accept()[0] as call:
                call.sendall(word)

    def peer() -> None:
        server.close()
        word = b"hello"
        while word == b"hello":
            with socket.socket(socket.AF_UNIX) as call:
                call.settimeout(20)
                call.connect("server")
                word = call.recv(10)
        equal(word, b"end")

    with_peer(mover, peer)


@row("a descriptor passed in a socket of its own is not lost")
def passed() -> None:
    left, right = socket.socketpair()
    while calm():
        fd = os.open("file", os.O_RDWR | os.O_CREAT, 0o600)
        os.pwrite(fd, b"passed", 0)
        socket.send_fds(left, [b"x"], [fd])
        os.close(fd)
        step()
        _, fds, _, _ = socket.recv_fds(right, 10, 1)
        equal(os.pread(fds[0], 10, 0), b"passed")
        os.close(fds[0])


@row("a descriptor passed by a process at home while away", "forks")
def passed_by_peer() -> None:
    left, right = socket.socketpair()

    def mover() -> None:
        right.close()
        for _ in turns():
            left.send(b"x")
            _, fds, _, _ = socket.recv_fds(left, 10, 1)
            equal(os.pread(fds[0], 10, 0), b"passed")
            os.close(fds[0])

    def peer() -> None:
        left.close()
        fd = os.open("file", os.O_RDWR | os.O_CREAT, 0o600)
        os.pwrite(fd, b"passed", 0)
        while right.recv(10):
            socket.send_fds(right, [b"x"], [fd])

    with_peer(mover, peer)


@row("passing a descriptor to a process at home", "forks")
def passed_to_peer() -> None:
    left, right = socket.socketpair()

    def mover() -> None:
        right.close()
        for _ in turns():
            socket.send_fds(left, [b"x"], [0])
            equal(left.recv(10), b"x1")
            left.send(b"y")
            equal(left.recv(10), b"y0")

    def peer() -> None:
        left.close()
        while (got := socket.recv_fds(right, 10, 1))[0]:
            right.send(b"%s%d" % (got[0], len(got[1])))

    with_peer(mover, peer)


@row("an epoll set with a socketpair of its own, as asyncio has it")
def asyncio_loop() -> None:
    import asyncio

    async def run() -> None:
        loop = asyncio.get_running_loop()
        while await loop.run_in_executor(None, step):
            equal(await asyncio.wait_for(asyncio.sleep(0.01, "slept"), 20), "slept")

    asyncio.run(run())


@row("subprocess-like use of select over a pair")
def select_pair() -> None:
    left, right = socket.socketpair()
    while step():
        equal(select.select([left], [right], [], 0), ([], [right], []))
        right.send(b"x")
        equal(select.select([left], [], [], 20)[0], [left])
        equal(left.recv(5), b"x")


if __name__ == "__main__":
    main()
