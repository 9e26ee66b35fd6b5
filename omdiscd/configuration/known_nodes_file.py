"""Keeps the known nodes in `known-nodes.json` in the state directory.  Everything here blocks.

Announcements also go by unicast to known nodes that are absent, so a node finds them again without multicast.  The file
counts only under the cluster key that it was written with.
"""

import logging
from pathlib import Path
from typing import Final

import msgspec

from migrated.linux.records import FIRST_VERSION, UnreadableRecord, read_record
from omdiscd.core.known_nodes import KnownNodes
from omprotocol.atomic_file import replace_file
from omprotocol.cluster_key import fingerprint

log = logging.getLogger(__name__)
FILE_NAME: Final = "known-nodes.json"


class _Stored(msgspec.Struct):
    version: int
    key_fingerprint: str
    known: KnownNodes


def load_known_nodes(state_dir: Path, key: bytes) -> KnownNodes:
    """The nodes known under this cluster key.  Those of another cluster are forgotten."""
    try:
        stored = read_record(state_dir / FILE_NAME, _Stored, FIRST_VERSION)
    except UnreadableRecord as error:
        log.warning("membership.known_nodes_unreadable", extra={"error": str(error)})
        return KnownNodes()
    return stored.known if stored is not None and stored.key_fingerprint == fingerprint(key) else KnownNodes()


def save_known_nodes(state_dir: Path, key: bytes, known: KnownNodes) -> None:
    """Replace the file atomically.  Only root can read it, since it has retired keys.  Raises OSError."""
    replace_file(state_dir / FILE_NAME, msgspec.json.encode(_Stored(FIRST_VERSION, fingerprint(key), known)), 0o600)
