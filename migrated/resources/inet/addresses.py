"""The network addresses of a migrated process, as home and host exchange them.  Pure."""

import msgspec


class Addresses(msgspec.Struct):
    """Home's network configuration, as its processes see it.

    `interfaces`: addresses with their prefix ("10.0.0.7/24") by interface; the interface that leads outside is first.
    `outside`: the source address of packets to the outside, by address family ("4", "6").
    `shared`: bound ports (protocol, host, port) that other processes at home hold too; their traffic goes to home.
    `inside`: connections that the process made to itself while away, as (source, port, target, port).
    """

    interfaces: dict[str, list[str]]
    outside: dict[str, str]
    shared: list[tuple[int, str, int]] = []
    inside: list[tuple[bytes, int, bytes, int]] = []


class UnacceptedConnection(msgspec.Struct, frozen=True, array_like=True):
    """A TCP connection that the body had not yet accepted when it was stopped.

    `data`: what the client has sent so far.  `has_ended`: whether the client has finished sending.
    """

    local: tuple[str, int]
    remote: tuple[str, int]
    data: bytes
    has_ended: bool


class BoundSocket(msgspec.Struct, frozen=True, array_like=True):
    """A body's listening TCP socket (protocol 6) or UDP socket (17).  Host and port are as in the socket module."""

    protocol: int
    host: str
    port: int
    backlog: int = 0
    is_6_only: bool = False

    @property
    def address(self) -> tuple[str, int]:
        """Host and port."""
        return self.host, self.port
