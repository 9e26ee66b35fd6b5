"""How fast the network takes what is written to a TCP socket, by the kernel's counters."""

from __future__ import annotations

import fcntl
import socket
import struct
import termios
from typing import Final, NamedTuple

_COUNT: Final = struct.Struct("=i")
_INFO: Final = struct.Struct("=120xQ40xQQ44xI")
"""Of `struct tcp_info`: `tcpi_bytes_acked`, `tcpi_busy_time`, `tcpi_rwnd_limited` and `tcpi_snd_wnd`."""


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
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
    delivered_bytes, busy_us, held_up_us, window_bytes = _INFO.unpack(info)
    return TcpProgress(delivered_bytes, (busy_us - held_up_us) / 1e6, min(unacknowledged, window_bytes))
