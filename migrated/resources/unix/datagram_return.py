"""Puts the datagrams that a returning process has not read back into its socket at home, before newer ones.

The kernel can only append to the queue.  So the queue is emptied and everything is sent again, from sockets with the
original senders' names.  If another datagram arrives in between, this is repeated.

That is not possible if they do not fit, or if other processes read the socket.  The last way is then a new socket
that reports the same path, which the shim feeds from the old one.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from migrated.linux.poll import until_readable
from migrated.probe.sockets.state import find_socket
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.relay.datagram_ends import address_of, sendto_address, split_sender
from migrated.relay.descriptor_channel import close_all, rights
from migrated.relay.holders import Holders
from migrated.relay.home_end import HomeRelay, socket_of
from migrated.relay.joins import NOBODY, sent_by
from migrated.relay.packet_framing import framed, unframed
from migrated.relay.socket_ends import DescriptorsPassed, enlarge_send_buffer, read_socket, unread_in
from migrated.resources.unix.unreachable_names import UnreachableNames

_MOST_WAITING = Path("/proc/sys/net/unix/max_dgram_qlen")
_TRIES = 10
_FULL_PAUSE_S = 0.005


def fits(relay: HomeRelay, unread: bytes) -> bool:
    """Whether the relay's socket can take back `unread` and `relay.front`."""
    if not (unread or relay.front):
        return True
    if not relay.name or relay.is_shared:
        return False
    try:
        with socket_of(relay.fd) as sock:
            waiting = unread_in(sock, with_sender=True, keep=True)
    except DescriptorsPassed:
        return False
    return len(unframed(unread + relay.front + waiting)) <= int(_MOST_WAITING.read_text())


def put_back(relays: Iterable[HomeRelay], unread: Mapping[int, bytes], directory: Path) -> bool:
    """Requeue each relay's `unread` datagrams and its `front` in its socket.  Raises OSError.

    Returns False if a socket cannot take them because more have arrived.  Everything except `unread` is then in the
    relays' `front`.  `directory`: a private directory to create.
    """
    names = UnreachableNames(directory)
    filled: list[tuple[HomeRelay, list[bytes]]] = []
    try:
        for relay in relays:
            given = unread.get(relay.number, b"")
            if relay.is_socket and relay.fd >= 0 and (given or relay.front):
                first = unframed(given)
                with socket_of(relay.fd) as sock:
                    rest = _put_in_front(sock, first + unframed(relay.front), names)
                relay.front = b"".join(map(framed, rest[len(first) :]))
                if rest:
                    _take_out(filled)
                    return False
                filled.append((relay, first))
    finally:
        names.close()
    return True


async def feed_datagrams(old: socket.socket, address: int | bytes, unread: list[bytes], holders: Holders) -> None:
    """Send `unread`, and then the datagrams of `old`, to `address` while that has `holders`.  Owns both."""

    async def deliver(packet: bytes, fds: Sequence[int] = ()) -> None:
        with contextlib.suppress(OSError):  # the new socket is closed, or has been connected
            while True:
                with contextlib.suppress(BlockingIOError):
                    return _send(packet, address, names, fds)
                await asyncio.sleep(_FULL_PAUSE_S)

    async def copy() -> None:
        for packet in unread:
            await deliver(packet)
        while True:
            await until_readable(old.fileno())
            if holders.is_on_demand:
                await holders.until_waiting()
            fds: list[int] = []
            with contextlib.suppress(BlockingIOError), contextlib.ExitStack() as held:  # another reader was first
                held.callback(close_all, fds)
                await deliver(unframed(read_socket(old, with_sender=True, fds=fds))[0], fds)

    with old, contextlib.closing(UnreachableNames(Path(tempfile.mkdtemp()))) as names:
        async with asyncio.TaskGroup() as tasks:
            copying = tasks.create_task(copy())
            await holders.until_gone()
            copying.cancel()
    if isinstance(address, int):
        os.close(address)


def _take_out(filled: Iterable[tuple[HomeRelay, list[bytes]]]) -> None:
    """Undo the requeueing: move each socket's queue into `relay.front`, without the unread datagrams."""
    for relay, first in filled:
        with socket_of(relay.fd) as sock:
            rest = _without(unframed(unread_in(sock, with_sender=True)), first)
        relay.front = b"".join(map(framed, rest))


def _put_in_front(sock: socket.socket, packets: list[bytes], names: UnreachableNames) -> list[bytes]:
    """Queue `packets` before all others and return [].  On failure, empty the socket and return all packets."""
    wanted, sent = packets, 0
    address = address_of(sock)
    try:
        for _ in range(_TRIES):
            wanted = wanted + _without(unframed(unread_in(sock, with_sender=True)), wanted[:sent])
            sent = 0
            with contextlib.suppress(OSError):  # it is full, or a sender cannot have its name again
                for packet in wanted:
                    _send(packet, address, names)
                    sent += 1
                if unframed(unread_in(sock, with_sender=True, keep=True))[:sent] == wanted:
                    return []
    finally:
        if isinstance(address, int):
            os.close(address)
    return wanted + _without(unframed(unread_in(sock, with_sender=True)), wanted[:sent])


def _without(packets: list[bytes], known: list[bytes]) -> list[bytes]:
    """`packets` without `known`, which is a subsequence of them."""
    others, left = [], iter(known)
    expected = next(left, None)
    for packet in packets:
        if packet == expected:
            expected = next(left, None)
        else:
            others.append(packet)
    return others


def _send(packet: bytes, address: int | bytes, names: UnreachableNames, fds: Sequence[int] = ()) -> None:
    name, datagram = split_sender(packet)
    with _sender(name, names) as sock:
        sock.sendmsg([datagram], sent_by(NOBODY) + rights(fds), socket.MSG_DONTWAIT, sendto_address(address))


def _sender(name: bytes, names: UnreachableNames) -> socket.socket:
    """A socket with this name.  An abstract name is unique, so the socket that has it is borrowed if there is one."""
    if name.startswith(b"\0"):
        for one in unix_sockets().values():
            if one.name == name and (found := find_socket(one.inode)) is not None:
                return found
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        enlarge_send_buffer(sock)
        if name.startswith(b"\0"):
            sock.bind(name)
        elif name:
            names.bind(sock, name)
    except OSError:
        sock.close()
        raise
    return sock
