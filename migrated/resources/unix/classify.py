"""Classifies a tree's unix sockets as internal or external."""

import contextlib
import fcntl
import os
import socket
from pathlib import PurePath

import msgspec

from migrated.core.reasons.staying import Why
from migrated.linux.queues import unsent_bytes
from migrated.probe.fds import Descriptor, socket_links
from migrated.probe.other_holders import descriptors_elsewhere
from migrated.probe.shared_readings import read_once
from migrated.probe.sockets.fds_in_flight import sockets_with_descriptors
from migrated.probe.sockets.state import copy_socket
from migrated.probe.sockets.unix_diag import OPEN_FILE, UnixSocket, unix_sockets
from omprotocol.reason import Reason


def known_sockets(descriptors: list[Descriptor]) -> dict[int, UnixSocket]:
    """All unix sockets of this node by inode, if any of `descriptors` is a socket.

    Empty if the kernel cannot be queried; every socket is then a reason to refuse the move.
    """
    with contextlib.suppress(OSError):
        if any(entry.kind == "socket" for entry in descriptors):
            return read_once(unix_sockets)
    return {}


def internal_sockets(descriptors: list[Descriptor], known: dict[int, UnixSocket]) -> set[int]:
    """Inodes of the connected unix sockets of which the table holds both ends.  They move with the tree.

    Named datagram sockets and their peers are excluded, because other processes may send to them too.
    """
    own = {entry.inode for entry in descriptors if entry.kind == "socket"}
    pairs = {inode for inode in own if inode in known and known[inode].peer in own}
    return {inode for inode in pairs if not _is_named(known[inode]) and not _is_named(known[known[inode].peer])}


def with_external_sockets(table: list[Descriptor], known: dict[int, UnixSocket], pairs: set[int]) -> list[Descriptor]:
    """The table, with kind "unix" for sockets that are connected to, or reachable by, other processes at home."""
    own = (known[entry.inode] for entry in table if entry.inode in known)
    external = {one.inode for one in own if one.is_connected or one.listens or _is_named(one)} - pairs
    return [
        msgspec.structs.replace(entry, kind="unix") if entry.kind == "socket" and entry.inode in external else entry
        for entry in table
    ]


def unrelayed_reasons(entry: Descriptor, known: dict[int, UnixSocket]) -> list[Reason]:
    """A reason to refuse a socket for which no relay would be exact.

    A relay could report an undeliverable datagram only after the call.  An abstract name is free once its socket is
    closed, which home would learn late.
    """
    one = known.get(entry.inode) if entry.kind in ("unix", "socket") else None
    if one is not None and one.type == socket.SOCK_DGRAM:
        return [Why.UNIX_DATAGRAMS(fd=entry.fd)]
    if one is not None and one.listens and one.name.startswith(b"\0"):
        return [Why.ABSTRACT_LISTENER(fd=entry.fd)]
    return []


def lost_name_reasons(pid: int) -> list[Reason]:
    """Reasons to refuse sockets with a relative name that CRIU cannot resolve.

    CRIU needs the path of the socket's file to end with that name.  It does not if the file was renamed, or bound
    through ".." or a symbolic link.
    """
    for number in socket_links(pid).values():
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:  # closed meanwhile, or one without a file
            sock = held.enter_context(copy_socket(pid, number))
            name = sock.getsockname() if sock.family == socket.AF_UNIX else None
            if name and isinstance(name, str) and not name.startswith("/"):
                held.callback(os.close, file := fcntl.ioctl(sock, OPEN_FILE))
                path = os.readlink(f"/proc/self/fd/{file}").removesuffix(" (deleted)")
                if not path.endswith(f"/{PurePath(name)}"):
                    return [Why.SOCKET_NAME_LOST(fd=number)]
    return []


def sent_reasons(pid: int, entry: Descriptor, known: dict[int, UnixSocket]) -> list[Reason]:
    """A reason to refuse an external socket whose peer has not received the descriptors that were sent to it.

    No descriptor table shows them, so a pipe or a deleted file among them would be taken for internal.
    """
    with contextlib.suppress(OSError), copy_socket(pid, entry.fd) as sock:  # closed meanwhile, or not connected
        if known[entry.inode].listens or not unsent_bytes(sock.fileno()):
            return []
        name, peer = os.fsencode(sock.getpeername()), known[entry.inode].peer
        peers = [peer] if peer else [one.inode for one in known.values() if one.listens and one.name == name]
        for _, (holder, fd) in descriptors_elsewhere(set(), {f"socket:[{inode}]" for inode in peers}):
            if fd in sockets_with_descriptors(holder):
                return [Why.SENT_DESCRIPTOR_IN_FLIGHT()]
    return []


def _is_named(one: UnixSocket) -> bool:
    return one.type == socket.SOCK_DGRAM and bool(one.name)
