"""The kernel's counters of a TCP socket, and how fast the network takes what is written to it.

Source of the fields: struct tcp_info in include/uapi/linux/tcp.h.
"""

import fcntl
import socket
import struct
import termios
from typing import Final, NamedTuple

_COUNT: Final = struct.Struct("=i")
_INFO: Final = struct.Struct("=B27xI68xI16xQ20xIIIQQQ44xI")


class TcpInfo(NamedTuple):
    """The fields tcpi_NAME that are used.  `state`: see include/net/tcp_states.h.  `sacked`: a listener's backlog."""

    state: int
    sacked: int
    total_retrans: int
    bytes_acked: int
    min_rtt_us: int
    data_segs_in: int
    data_segs_out: int
    delivery_bytes_per_s: int
    busy_time_us: int
    rwnd_limited_us: int
    snd_wnd_bytes: int


def tcp_info(sock: socket.socket) -> TcpInfo:
    """Raises OSError if it is not a TCP socket."""
    return TcpInfo(*_INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)))


class TcpProgress(NamedTuple):
    """Data that waits for a slow reader, and not for the network, counts in neither `busy_s` nor `backlog_bytes`."""

    delivered_bytes: int
    busy_s: float
    """For how long data has been on its way, in whole clock ticks."""
    backlog_bytes: int
    """What is on its way now."""


def progress_of(connection: socket.socket) -> TcpProgress:
    """Raises OSError."""
    (unacknowledged,) = _COUNT.unpack(fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(_COUNT.size)))
    info = tcp_info(connection)
    busy_s = (info.busy_time_us - info.rwnd_limited_us) / 1e6
    return TcpProgress(info.bytes_acked, busy_s, min(unacknowledged, info.snd_wnd_bytes))
