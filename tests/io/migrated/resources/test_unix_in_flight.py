"""A process is refused while a descriptor that it has sent is in flight."""

import os
import socket
from pathlib import Path

from migrated.probe.fds import read_descriptors
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.resources.unix.classify import sent_reasons


def _is_refused(sock: socket.socket) -> bool:
    entry = next(entry for entry in read_descriptors(os.getpid()) if entry.fd == sock.fileno())
    return bool(sent_reasons(os.getpid(), entry, unix_sockets()))


def test_a_sent_descriptor_counts_until_it_is_received(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as client, open(os.devnull) as sent:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        client.connect(listener.getsockname())
        client.send(b"plain")
        assert not _is_refused(client)
        socket.send_fds(client, [b"x"], [sent.fileno()])
        assert _is_refused(client)
        with listener.accept()[0] as server:
            assert _is_refused(client)
            assert server.recv(6) == b"plainx"
            assert not _is_refused(client)
