"""Blocking TLS streams between shims, each used by a helper process of its own.

They carry a body's MFS requests and the traffic of CRIU's page server.  The page stream (migrated/memory/stream.py)
does not use them.

Both ends are authenticated by the cluster's certificates; the first message is a hello with the offer's token.
Everything here blocks, with a deadline, and must never run in an event loop.
"""

import contextlib
import socket
import ssl
from collections.abc import Iterator
from functools import partial

from migrated.linux.buffers import buffer
from migrated.linux.poll import readable
from migrated.wire.framing import frame_length, pack, unpack
from migrated.wire.messages import BadMessage, Hello
from migrated.wire.screened_listener import screened
from omprotocol.certificates import Identity, client_context, node_name, peer_node, server_context
from omprotocol.errors import PeerRefused, PeerUnreachable
from omprotocol.timeouts import scaled

CONNECT_TIMEOUT_S = scaled(10.0)
KEEPALIVE_IDLE_S = 20
KEEPALIVE_INTERVAL_S = 10
KEEPALIVE_PROBES = 5
OUTAGE_S = scaled(8)
"""A reconnectable connection is dropped after this long without an acknowledgement.

TCP itself would wait up to two minutes between retransmissions.
"""
_OUTAGE_PROBE_S = 2
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.05, 2.0
_CHUNK_BYTES = 256 << 10
_TLS_HANDSHAKE = b"\x16\x03"
STALL_S = scaled(20.0)
"""How long the traffic of CRIU's page server may stall.  Its process is frozen meanwhile."""


def dial(
    address: str, port: int, identity: Identity, node: int, hello: Hello, certificate: bytes = b""
) -> ssl.SSLSocket:
    """Connect to the shim of `node`, which must show `certificate` if that is given.  The socket returned blocks.

    Raises PeerUnreachable, PeerRefused.
    """
    try:
        plain = socket.create_connection((address, port), timeout=CONNECT_TIMEOUT_S)
    except OSError as error:
        why = error.strerror or "no answer in time"
        raise PeerUnreachable("peer-unreachable", f"Node {node} ({address}) cannot be reached: {why}.", 4) from None
    try:
        tune(plain)
        secure = client_context(identity).wrap_socket(plain, server_hostname=node_name(node))
        if certificate not in (b"", secure.getpeercert(binary_form=True)):
            secure.close()
            raise other_machine(node, address)
        secure.sendall(pack(hello))
        secure.settimeout(None)
    except (ssl.SSLError, OSError) as error:
        plain.close()
        raise PeerRefused("peer-refused", f"Node {node} ({address}) refused the connection: {error}.", 3) from None
    return secure


def other_machine(node: int, address: str) -> PeerRefused:
    """The error for a wrong certificate.  A machine that has been shut out can still make one that a shim accepts."""
    return PeerRefused("peer-stranger", f"The machine at the address of node {node} ({address}) is another one.", 3)


def answer(listener: socket.socket, identity: Identity, home: int, expected: Hello, timeout_s: float) -> ssl.SSLSocket:
    """Accept the expected peer, and no other connection.  Raises PeerUnreachable after `timeout_s`."""
    context = server_context(identity)
    with screened(listener) as port:
        while (plain := port.take(partial(is_handshake_with, identity.node), timeout_s)) is not None:
            plain.settimeout(CONNECT_TIMEOUT_S)
            secure: ssl.SSLSocket | None = None
            try:
                tune(plain)
                secure = context.wrap_socket(plain, server_side=True)
                if peer_node(secure) == home and _first_message(secure) == expected:
                    secure.settimeout(None)
                    return secure
            except ssl.SSLError, OSError, ValueError, BadMessage:
                pass  # not the expected peer, which may still connect
            (secure or plain).close()
    raise PeerUnreachable("peer-unreachable", f"Node {home} did not connect in time.", 5)


def is_handshake_with(node: int, first_bytes: bytes) -> bool:
    """Whether a connection begins with a TLS handshake that asks for `node` by name.  That proves nothing yet."""
    return first_bytes.startswith(_TLS_HANDSHAKE) and node_name(node).encode() in first_bytes


def tune(connection: socket.socket) -> None:
    """Set TCP_NODELAY for small messages, and keepalive so that a dead machine is noticed."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_INTERVAL_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_PROBES)


def notice_outages[Socket: socket.socket](connection: Socket) -> Socket:
    """Have the connection fail after OUTAGE_S of silence, also while it is idle."""
    with contextlib.suppress(OSError):  # it has failed already, which its next use shows
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, OUTAGE_S // 2)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _OUTAGE_PROBE_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, OUTAGE_S * 1000)
    return connection


def pauses(first_s: float = _FIRST_PAUSE_S) -> Iterator[float]:
    """The times between attempts to reach a peer, growing to two seconds."""
    pause_s = first_s
    while True:
        yield pause_s
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)


def join(local: socket.socket, remote: ssl.SSLSocket) -> int:
    """Copy data both ways between a local socket and a TLS stream, and return the number of bytes copied.

    Returns when either side closes, as CRIU does after its last page, or after a stall of STALL_S once data has flowed.
    """
    carried = 0
    chunk = buffer(_CHUNK_BYTES)
    with contextlib.suppress(OSError, ssl.SSLError):
        for each in (local, remote):
            each.settimeout(STALL_S)
        while True:
            timeout_s = STALL_S if carried else None
            ready = [remote] if remote.pending() else readable([local, remote], timeout_s)
            if not ready:
                return carried
            for source in ready:
                count = source.recv_into(chunk)
                if not count:
                    return carried
                (local if source is remote else remote).sendall(chunk[:count])
                carried += count
    return carried


def _first_message(secure: ssl.SSLSocket) -> object:
    head = _exactly(secure, 4)
    return unpack(_exactly(secure, min(frame_length(head), 4096)))


def _exactly(secure: ssl.SSLSocket, count: int) -> bytes:
    got = b""
    while len(got) < count:
        part = secure.recv(count - len(got))
        if not part:
            raise BadMessage("the connection ended")
        got += part
    return got
