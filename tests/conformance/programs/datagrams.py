"""UDP beyond network.py: IPv6 and queued datagrams."""

import errno
import select
import socket
import struct

from steps import calm, equal, main, row, step, turns, with_peer


@row("UDP at ::1", "forks")
def loopback_6() -> None:
    server = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    server.bind(("::1", 0))

    def mover() -> None:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as client:
            client.settimeout(10)
            client.connect(server.getsockname()[:2])
            for turn in turns():
                client.send(b"%d" % turn)
                equal(client.recv(100), b"%d" % turn)
            client.send(b"end")

    def peer() -> None:
        while (got := server.recvfrom(100))[0] != b"end":
            server.sendto(*got)

    with_peer(mover, peer)


@row("unread datagrams, and connected UDP", "forks")
def unread() -> None:
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 0))

    def mover() -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(10)
            client.connect(server.getsockname())
            name = client.getsockname()
            while calm():
                for number in range(5):
                    client.send(b"%d" % number)
                select.select([], [], [], 0.2)
                step()
                for number in range(5):
                    equal(client.recv(100), b"%d" % number)
                equal((client.getsockname(), client.getpeername()), (name, server.getsockname()))
            client.send(b"end")

    def peer() -> None:
        while (got := server.recvfrom(100))[0] != b"end":
            server.sendto(*got)

    with_peer(mover, peer)


@row("UDP-Lite, which home does not carry, from itself to itself; a kernel may have none")
def lite() -> None:
    def sent_to_itself(family: int, host: str) -> bytes | int:
        try:
            server = socket.socket(family, socket.SOCK_DGRAM, socket.IPPROTO_UDPLITE)
        except OSError as error:
            return error.errno
        with server, socket.socket(family, socket.SOCK_DGRAM, socket.IPPROTO_UDPLITE) as client:
            server.bind((host, 0))
            server.settimeout(10)
            client.sendto(b"x", server.getsockname())
            return server.recv(10)

    places = ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"))
    never_moved = sent_to_itself(*places[0])
    equal(never_moved in (b"x", errno.EPROTONOSUPPORT), True)
    for _ in turns():
        for place in places:
            equal(sent_to_itself(*place), never_moved)


@row("a datagram to an unbound port is refused")
def refused() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
        free.bind(("127.0.0.1", 0))
        name = free.getsockname()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.connect(name)
        client.settimeout(10)
        for _ in turns():
            client.send(b"x")
            try:
                client.recv(10)
                raise AssertionError("somebody has answered")
            except ConnectionRefusedError:
                pass


SAY_TO_GROUP = "; ".join(
    (
        "import socket, struct",
        "s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)",
        "s.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, struct.pack('=4s4si', bytes(4), bytes(4), INDEX))",
        "s.sendto(b'x', ('239.1.2.3', PORT))",
    )
)


@row("a multicast group that it joined at home")
def group() -> None:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.settimeout(20)
    sock.bind(("", 0))
    index = socket.if_nametoindex("eth1")
    member = struct.pack("=4s4si", socket.inet_aton("239.1.2.3"), bytes(4), index)
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, member)
    command = SAY_TO_GROUP.replace("PORT", str(sock.getsockname()[1])).replace("INDEX", str(index))
    while step(f'python3 -c "{command}"'):
        equal(sock.recv(10), b"x")


if __name__ == "__main__":
    main()
