"""A new cluster key, encrypted by one machine for another.  Pure.

Its key comes from the Diffie-Hellman secret of the two node keys, so it proves its sender, and no other can read it.
It is bound to the recipient's present cluster key, and so cannot be replayed once it has been used.
"""

import os
from typing import Annotated, Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from omdiscd.io.node_key import NodeKey
from omprotocol.cluster_key import KEY_BYTES

_PURPOSE: Final = b"openmosix/key-grant/v1"
_NONCE_BYTES: Final = 12


class KeyGrant(msgspec.Struct, frozen=True):
    """`members`: the node IDs of all machines that may have `key`."""

    key: Annotated[bytes, msgspec.Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]
    members: frozenset[str]


def seal_grant(grant: KeyGrant, own: NodeKey, recipient: str, old_key: bytes) -> bytes:
    """Raises ValueError if `recipient` is no node ID."""
    nonce, cipher = os.urandom(_NONCE_BYTES), _cipher(own, recipient, old_key, own.node_id + recipient)
    return nonce + cipher.encrypt(nonce, msgspec.msgpack.encode(grant), None)


def open_grant(sealed: bytes, own: NodeKey, sender: str, old_key: bytes) -> KeyGrant:
    """Raises ValueError unless `sender` has sealed it for this machine and this cluster key."""
    cipher = _cipher(own, sender, old_key, sender + own.node_id)
    try:
        return msgspec.msgpack.decode(cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], None), type=KeyGrant)
    except InvalidTag, msgspec.DecodeError:
        raise ValueError("it is not authentic") from None


def _cipher(own: NodeKey, other: str, old_key: bytes, direction: str) -> ChaCha20Poly1305:
    shared = own.private.exchange(X25519PublicKey.from_public_bytes(bytes.fromhex(other)))
    return ChaCha20Poly1305(HKDF(hashes.SHA256(), 32, old_key, _PURPOSE + direction.encode()).derive(shared))
