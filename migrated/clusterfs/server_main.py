"""The file server of this node for /mfs of all nodes: one listener, and one process per node that asks.

Started by the daemon, as JSON specification on standard input; it is not there while `nomfs` is set.  Only nodes of
the cluster get an answer, and what they ask is done with the rights their user has here, never more.
"""

from __future__ import annotations

import functools
import logging
import os
import signal
import socket
import ssl
import sys
from pathlib import Path
from typing import Final

import msgspec

from migrated.clusterfs.inode_numbers import GREETING, GREETING_WORD, MAX_WRITE_BYTES
from migrated.linux.fork_child import Child, fork_child
from migrated.linux.syslog import log_to_syslog
from migrated.mfs.server.export import View
from migrated.mfs.server.server import serve
from migrated.mfs.server.session import ServerOptions
from migrated.wire.tls_streams import tune
from omprotocol.certificates import Identity, peer_node, server_context
from omprotocol.cluster_key import load
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

MAX_CLIENTS: Final = 256
HANDSHAKE_S: Final = scaled(5.0)


class ServerSpec(msgspec.Struct):
    """What the daemon tells it."""

    node: int
    address: str
    port: int
    etc_dir: str


def main() -> int:
    """Serve until killed, with the whole session of this process."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=ServerSpec)
    os.setpriority(os.PRIO_PROCESS, 0, 0)  # users copy files with it: not before others' jobs
    log_to_syslog("omdiscd-mfsd")
    identity = Identity.create(load(Path(spec.etc_dir) / "cluster.key"), spec.node)
    context = server_context(identity)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody asks how a client ended
    listener = socket.create_server((spec.address, spec.port), backlog=64)
    sys.stdout.write(f"{os.getpid()}\n")
    sys.stdout.flush()
    clients: list[Child] = []
    while True:
        connection, (address, *_) = listener.accept()
        clients = [client for client in clients if not client.ended()]
        if len(clients) >= MAX_CLIENTS:
            log.warning("mfs.too_many", extra={"from": address, "clients": len(clients)})
        else:
            job = functools.partial(_serve, connection, context, spec.node)
            clients.append(fork_child("mfs-files", {connection.fileno()}, job))
        connection.close()


def _serve(plain: socket.socket, context: ssl.SSLContext, own: int) -> int:
    try:
        plain.settimeout(HANDSHAKE_S)
        tune(plain)
        stream = context.wrap_socket(plain, server_side=True)
        asking = peer_node(stream)
        greeting = b""
        while len(greeting) < GREETING.size:
            part = stream.recv(GREETING.size - len(greeting))
            if not part:
                return 1
            greeting += part
    except (OSError, ValueError) as error:
        log.warning("mfs.refused", extra={"why": str(error)})
        return 1
    word, first_id = GREETING.unpack(greeting)
    if word != GREETING_WORD:
        log.warning("mfs.refused", extra={"node": asking, "why": "it speaks another version"})
        return 1
    options = ServerOptions(max_write=MAX_WRITE_BYTES, first_id=first_id, node=own, ahead=True)
    end = serve(stream, View(for_everybody=True), options)
    log.info("mfs.client_gone", extra={"node": asking, "why": end.value})
    return 0
