"""Corrections for TCP connections, above all those whose sockets stay at home.

CRIU must not touch such a socket, and so dumps it as closed.  Here it becomes established again in the images, with
empty queues and with sequence numbers that the proxy at its other end also knows (`FIRST_SEQUENCE` in both directions).
A FIN that the real peer has sent is delivered again, after the data that preceded it.
"""

import socket
from collections.abc import Collection, Mapping
from pathlib import Path

from migrated.core.ip_packets import CLOSED_PEER_PORTS
from migrated.images.image import FILES, edit, edit_files, empty_image, encode, frame, images_of, read, records
from migrated.images.messages import Entry, Shutdown, TcpStreamEntry
from migrated.probe.sockets.inet_diag import inet_sockets, open_diag
from migrated.probe.sockets.state import CLOSED, LISTENING

FIRST_SEQUENCE = 1 << 20
WINDOW_SCALE = 10
SEGMENT_BYTES = 65000
_TCPI_OPT_TIMESTAMPS, _TCPI_OPT_SACK, _TCPI_OPT_WSCALE = 1, 2, 4
_ESTABLISHED = 1
_FIN_RECEIVED = {8, 9, 11}
"""CLOSE_WAIT, LAST_ACK, CLOSING (include/net/tcp_states.h)."""
_FIN_SENT = {4, 5, 9, 11}
"""FIN_WAIT1, FIN_WAIT2, LAST_ACK, CLOSING."""
_WINDOW_BYTES = 65535
_SEQUENCE_MASK = (1 << 32) - 1


def uses_network(images_dir: str) -> bool:
    """Whether the images hold an inet, packet or netlink socket, which depend on the network interfaces.

    Raises ValueError, OSError.
    """
    return any(file.HasField(kind) for file in read(Path(images_dir, FILES)) for kind in ("isk", "psk", "nlsk"))


def mark_established(images_dir: str) -> None:
    """Mark the connections in the images as established.  The dumped process must still exist.

    Raises ValueError, OSError.
    """
    with edit(Path(images_dir, "inventory.img")) as inventories:
        for inventory in inventories:
            inventory.tcp_close = False
    with edit_files(images_dir, "isk") as sockets:
        connections = [sock for sock in sockets if sock.proto == socket.IPPROTO_TCP and sock.dst_port]
        if not connections:
            return
        with open_diag() as diag:
            states = {found.inode: found.state for found in inet_sockets(diag, connections=True)}
        for sock in connections:
            if states.get(sock.ino) == CLOSED:
                sock.dst_port = 0  # see close_refused
                continue
            sock.state = _ESTABLISHED
            _write_stream(images_dir, sock.ino)
            if states.get(sock.ino) in _FIN_RECEIVED:
                _reopen_for_reading(sock)


def correct_replaced(images_dir: str, states: Mapping[int, tuple[int, int]]) -> None:
    """Give their states to the sockets of other network namespaces, which CRIU has dumped as closed.

    `states`: by inode, the state and, for a listener, the backlog.  Raises ValueError, OSError.
    """
    if not states:
        return
    with edit_files(images_dir, "isk") as sockets:
        for sock in (one for one in sockets if one.ino in states):
            state, backlog = states[sock.ino]
            if state == LISTENING:
                sock.state, sock.backlog = state, backlog
            elif state == CLOSED:
                sock.state, sock.dst_port = state, 0  # see close_refused
            elif state in _FIN_SENT:
                sock.shutdown = Shutdown.WRITE


def replay_closed_connections(images_dir: str, words: Mapping[int, bytes]) -> None:
    """Make connections that both sides had closed go through their close again after the restore.

    `words`: the unread data of each, by inode.  Each connection gets a peer in CLOSED_PEER_PORTS, which answers
    the FIN that the restored socket sends.  Raises ValueError, OSError.
    """
    ports = dict(zip(words, CLOSED_PEER_PORTS, strict=False))
    if not ports:
        return
    for inode in ports:
        _write_stream(images_dir, inode, words[inode], window=_WINDOW_BYTES)
    with edit_files(images_dir, "isk") as sockets:
        for sock in sockets:
            if sock.ino in ports:
                sock.state, sock.shutdown = _ESTABLISHED, Shutdown.WRITE
                sock.dst_addr[:], sock.dst_port = sock.src_addr, ports[sock.ino]


def close_refused(images_dir: str, inodes: Collection[int]) -> None:
    """Mark sockets whose connect(2) was refused as closed.  Raises ValueError, OSError.

    They keep their remote port, so CRIU would take them for connected.
    """
    if not inodes:
        return
    with edit_files(images_dir, "isk") as sockets:
        for sock in sockets:
            if sock.ino in inodes:
                sock.dst_port = 0


def correct_windows(images_dir: str) -> None:
    """Make the window state of every connection acceptable to TCP_REPAIR_WINDOW.  Raises ValueError, OSError.

    Linux 7.3, unlike 6.18, takes a window update from a segment beyond its own receive window, which it had to close.
    The sequence number of that segment (`snd_wl1`) is refused on restore.
    """
    for path in images_of(images_dir, "tcp-stream-"):
        raw = path.read_bytes()
        ((stream, queues),) = records(path.name, raw)
        beyond = (stream.snd_wl1 - stream.inq_seq - stream.rcv_wnd) & _SEQUENCE_MASK
        if stream.HasField("snd_wl1") and 0 < beyond < _SEQUENCE_MASK >> 1:
            stream.snd_wl1 = stream.inq_seq
            path.write_bytes(encode(path.name, raw, [stream]) + queues)


def _reopen_for_reading(sock: Entry) -> None:
    sock.shutdown &= ~Shutdown.READ
    if sock.shutdown == Shutdown.NONE:
        sock.ClearField("shutdown")


def _write_stream(images_dir: str, inode: int, unread: bytes = b"", *, window: int = 0) -> None:
    """Write the image of a connection.  `window`: the peer's receive window; with 0 the kernel asks the peer."""
    stream = TcpStreamEntry(
        inq_len=len(unread),
        inq_seq=FIRST_SEQUENCE,
        outq_len=0,
        outq_seq=FIRST_SEQUENCE,
        unsq_len=0,
        opt_mask=_TCPI_OPT_TIMESTAMPS | _TCPI_OPT_SACK | _TCPI_OPT_WSCALE,
        snd_wscale=WINDOW_SCALE,
        rcv_wscale=WINDOW_SCALE,
        mss_clamp=SEGMENT_BYTES,
        timestamp=0,
    )
    if window:
        stream.snd_wl1 = stream.rcv_wup = FIRST_SEQUENCE
        stream.snd_wnd = stream.max_window = stream.rcv_wnd = window
    name = f"tcp-stream-{inode:x}.img"
    Path(images_dir, name).write_bytes(empty_image(name) + frame(stream) + unread)
