"""A new cluster key from another machine: as it arrives, and what a sender with a valid node key can put inside."""

import msgspec

from omdiscd.io.node_key import NodeKey
from omdiscd.joining.key_grant import KeyGrant, _cipher, open_grant
from omprotocol.cluster_key import KEY_BYTES

SENDER, RECIPIENT, OLD_KEY, NONCE = NodeKey(b"s" * 32), NodeKey(b"r" * 32), b"o" * KEY_BYTES, bytes(12)
CIPHER = _cipher(SENDER, RECIPIENT.node_id, OLD_KEY, SENDER.node_id + RECIPIENT.node_id)
SEEDS = [msgspec.msgpack.encode(KeyGrant(b"n" * KEY_BYTES, frozenset({SENDER.node_id})))]


def opened(sealed: bytes) -> KeyGrant | None:
    try:
        return open_grant(sealed, RECIPIENT, SENDER.node_id, OLD_KEY)
    except ValueError:
        return None


def run(data: bytes) -> bool:
    assert opened(data) is None
    grant = opened(NONCE + CIPHER.encrypt(NONCE, data, None))
    assert grant is None or len(grant.key) == KEY_BYTES
    return grant is not None
