"""The node key: an X25519 key that never leaves this machine.  Its public half is the node ID."""

import logging
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from omprotocol import cluster_key
from omprotocol.errors import MosixError

log = logging.getLogger(__name__)
FILE_NAME: Final = "node.key"


class NodeKey:
    """`node_id` is in hexadecimal."""

    def __init__(self, secret: bytes) -> None:
        self.private = X25519PrivateKey.from_private_bytes(secret)
        self.node_id = self.private.public_key().public_bytes_raw().hex()


def load_node_key(state_dir: Path) -> NodeKey | None:
    """The stored key, or a new one at the first start.  None if the file is unusable, which is logged.  Blocks."""
    path = state_dir / FILE_NAME
    try:
        return NodeKey(cluster_key.load(path) if path.exists() else cluster_key.make(path))  # the same format and rules
    except (MosixError, OSError) as error:
        advice = "this node cannot follow a change of its address or of the cluster key; mend or remove the file"
        log.error("node.key_unusable", extra={"path": str(path), "why": str(error), "advice": advice})
        return None
