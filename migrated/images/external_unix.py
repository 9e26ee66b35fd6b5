"""Unix sockets whose peer is outside the dump: the restored process gets one end of a relay instead.

CRIU dumps them with their peer, their name and their unread data.  The restored process needs none of that, and some of
it would keep CRIU from accepting the substitute, so they become unconnected sockets in the images.  The settings for
the substitute are read from the images too.
"""

import os
import socket
import struct
from pathlib import Path

import msgspec

from migrated.images.image import FILES, edit_files, files_of_type, read
from migrated.images.messages import Entry, Shutdown, SkOptsEntry

_ESTABLISHED, _CLOSED = 1, 7


class SocketSettings(msgspec.Struct, frozen=True):
    """The settings of a dumped socket, which its substitute must have."""

    is_blocking: bool
    writes: bool  # false after shutdown(SHUT_WR)
    backlog: int  # of a listening socket
    options: dict[int, int]  # the integer fields of CRIU's sk_opts_entry, by field number

    def apply(self, sock: socket.socket) -> None:
        """Give `sock` these settings.  Raises OSError."""

        def option(name: str) -> int:
            return self.options.get(SkOptsEntry.DESCRIPTOR.fields_by_name[name].number, 0)

        # The kernel doubles the size that is set, and reports the doubled one.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, option("so_sndbuf") // 2)
        for timeout, name in ((socket.SO_SNDTIMEO, "so_snd_tmo"), (socket.SO_RCVTIMEO, "so_rcv_tmo")):
            timeval = struct.pack("ll", option(f"{name}_sec"), option(f"{name}_usec"))
            sock.setsockopt(socket.SOL_SOCKET, timeout, timeval)
        if not self.writes:
            sock.shutdown(socket.SHUT_WR)
        os.set_blocking(sock.fileno(), self.is_blocking)


def forget_peers(images_dir: str, inodes: set[int]) -> None:
    """Make the sockets with these inodes unconnected and unnamed.  Raises ValueError, OSError.

    All accepted sockets lose their name and their `deleted` flag too.  They carry the name of the listening socket, and
    CRIU would remove that socket's file although it does not bind them again.
    """
    with edit_files(images_dir, "usk") as sockets:
        for sock in sockets:
            is_accepted = sock.state == _ESTABLISHED and sock.type != socket.SOCK_DGRAM
            if sock.ino in inodes:
                sock.type, sock.state, sock.peer = socket.SOCK_STREAM, _CLOSED, 0
            if sock.ino in inodes or is_accepted:
                sock.name = b""
                sock.ClearField("deleted")


def socket_settings(images_dir: str) -> dict[str, SocketSettings]:
    """The settings of each unix socket in the images, by its `--inherit-fd` key.  Raises ValueError, OSError."""
    return {
        f"socket:[{sock.ino}]": SocketSettings(
            is_blocking=not sock.flags & os.O_NONBLOCK,
            writes=not sock.shutdown & Shutdown.WRITE,
            backlog=sock.backlog,
            options={field.number: int(value) for field, value in sock.opts.ListFields() if isinstance(value, int)},
        )
        for sock in _unix_sockets(images_dir)
    }


def _unix_sockets(images_dir: str) -> list[Entry]:
    return files_of_type(read(Path(images_dir, FILES)), "usk")
