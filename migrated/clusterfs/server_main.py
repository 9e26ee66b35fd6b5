"""This node's file server for the /mfs mounts of all nodes: one listener, and one process per node connected.

The daemon starts it with a JSON specification on standard input, unless `nomfs` is set.  It serves only nodes of the
cluster, and performs each request with no more than the rights that the requesting user has on this node.
"""

import functools
import logging
import os
import signal
import socket
import sys
from pathlib import Path
from typing import Final

import msgspec

from migrated.clusterfs.handshakes import FilesClient, Handshakes
from migrated.clusterfs.inode_numbers import GREETING, GREETING_MAGIC, MAX_WRITE_BYTES
from migrated.core.same_people import SamePeople
from migrated.linux.fork_child import Child, fork_child
from migrated.linux.spawn import tell_pid
from migrated.linux.syslog import log_to_syslog
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.export import Export
from migrated.mfs.server.impersonation import AccountRule
from migrated.mfs.server.server import serve
from omprotocol.certificates import Identity, server_context
from omprotocol.cluster_key import load
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

MAX_CLIENTS: Final = 256
HANDSHAKE_S: Final = scaled(5.0)


class ServerSpec(msgspec.Struct):
    """The parameters that the daemon passes to this process."""

    node: int
    address: str
    port: int
    etc_dir: str
    same_people: SamePeople = False
    run_dir: str = ""
    """The daemon mounts /mfs and the hpc tree below it, perhaps after a client has connected.  Neither is exported."""


def main() -> int:
    """Accept connections until killed.  The daemon kills this process together with its process group."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=ServerSpec)
    os.setpriority(os.PRIO_PROCESS, 0, 0)  # it copies users' files, so it must not outrank other jobs
    log_to_syslog("omdiscd-mfsd")
    identity = Identity.create(load(Path(spec.etc_dir) / "cluster.key"), spec.node)
    context = server_context(identity)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the children's exit status is not needed
    listener = socket.create_server((spec.address, spec.port), backlog=64)
    if not tell_pid():
        return 0
    clients: list[Child] = []
    for new in Handshakes(listener, context, HANDSHAKE_S):
        clients = [client for client in clients if not client.ended()]
        magic, first_id = GREETING.unpack(new.greeting)
        if magic != GREETING_MAGIC:
            log.warning("mfs.refused", extra={"node": new.node, "why": "it speaks another version"})
        elif len(clients) >= MAX_CLIENTS:
            log.warning("mfs.too_many", extra={"from": new.address, "clients": len(clients)})
        else:
            job = functools.partial(_serve, new, first_id, spec)
            clients.append(fork_child("mfs-files", {new.stream.fileno()}, job))
        new.stream.close()  # sends nothing, so the child can go on with the TLS session
    return 0


def _serve(client: FilesClient, first_id: int, spec: ServerSpec) -> int:
    options = ServerConfig(ServerMode.CLUSTER, max_write=MAX_WRITE_BYTES, first_id=first_id, node=spec.node)
    export = Export(for_everybody=AccountRule(spec.node, client.node, spec.same_people), unmounted=spec.run_dir)
    end = serve(client.stream, export, options)
    log.info("mfs.client_gone", extra={"node": client.node, "why": end.value})
    return 0
