"""Authenticated encryption (AEAD) of datagrams, with keys derived from the cluster key.

Each start of a daemon has its own key, HKDF(cluster key, label, node, boot id), and uses its datagram counter as the
nonce, so no nonce is reused. `Opener.open` never raises and never parses a message; it returns a `Drop` for what is not
authentic. Key derivation is the costly step that an outsider can trigger, so it is rate-limited and a key is cached
only after it has decrypted a datagram.
"""

from enum import Enum
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from omdiscd.wire.header import HEADER_BYTES, MESSAGE_LIMIT_BYTES, DatagramHeader, pack_header, unpack_header
from omprotocol.bounded_dict import BoundedDict

KEYS_KEPT = 8192
"""Derived keys of other daemons kept at a time; 4096 members, restarted once each."""
DERIVATIONS_PER_S = 500
"""The most keys derived per second: under 10 ms of work, yet 1000 nodes know each other within two seconds."""

_NONCE_PREFIX = b"\0\0\0\0"
_COUNTER_LIMIT = 1 << 63


class Drop(Enum):
    """Why a datagram was dropped before anything in it was read."""

    FOREIGN = "foreign"
    """Not our format: another program, or garbage."""
    OTHER_CLUSTER = "other_cluster"
    """Our format, but another cluster key or label."""
    FORGED = "forged"
    """Our format and key id, but authentication failed."""
    OVERLOAD = "overload"
    """Too many unknown senders in this second; dropped unexamined."""


class Opened(NamedTuple):
    """An authentic datagram: its header and the message in it, not parsed yet."""

    header: DatagramHeader
    message: bytes


def key_id(cluster_key: bytes, label: str) -> int:
    """Return the 16 bits that tell this cluster's datagrams from another's without cryptography."""
    return int.from_bytes(_derive(cluster_key, b"openmosix/udp/key-id/v1", label, b"", 2), "big")


class Sealer:
    """Encrypts and authenticates the datagrams of one start of a daemon."""

    def __init__(self, cluster_key: bytes, label: str, node: int, boot_id: bytes) -> None:
        self.node = node
        self.boot_id = boot_id
        self.counter = 0
        self._key_id = key_id(cluster_key, label)
        self._cipher = _cipher(cluster_key, label, node, boot_id)

    def seal(self, message: bytes) -> bytes:
        """Return `message` as a datagram. Raises ValueError when it is too long or no counter is left."""
        if len(message) > MESSAGE_LIMIT_BYTES or self.counter >= _COUNTER_LIMIT:
            raise ValueError(f"a message of {len(message)} bytes does not fit a datagram")
        self.counter += 1
        header = pack_header(DatagramHeader(self._key_id, self.node, self.boot_id, self.counter))
        return header + self._cipher.encrypt(_nonce(self.counter), message, header)


class Opener:
    """Authenticates and decrypts the datagrams of all daemons in the cluster."""

    def __init__(self, cluster_key: bytes, label: str) -> None:
        self._cluster_key = cluster_key
        self._label = label
        self._key_id = key_id(cluster_key, label)
        self._ciphers: BoundedDict[tuple[int, bytes], ChaCha20Poly1305] = BoundedDict(KEYS_KEPT)
        self._derived_in_second = 0
        self._second = -1

    def open(self, datagram: bytes, now: float) -> Opened | Drop:
        """Return the authentic datagram, or why it was dropped. Raises nothing, whatever the bytes."""
        header = unpack_header(datagram)
        if header is None:
            return Drop.FOREIGN
        if header.key_id != self._key_id:
            return Drop.OTHER_CLUSTER
        sender = (header.node, header.boot_id)
        cipher = self._ciphers.get(sender)
        is_new = cipher is None
        if cipher is None:
            if not self._may_derive(now):
                return Drop.OVERLOAD
            cipher = _cipher(self._cluster_key, self._label, header.node, header.boot_id)
        try:
            message = cipher.decrypt(_nonce(header.counter), datagram[HEADER_BYTES:], datagram[:HEADER_BYTES])
        except InvalidTag:
            return Drop.FORGED
        if is_new:
            self._ciphers[sender] = cipher
        return Opened(header, message)

    def _may_derive(self, now: float) -> bool:
        second = int(now)
        if second != self._second:
            self._second, self._derived_in_second = second, 0
        self._derived_in_second += 1
        return self._derived_in_second <= DERIVATIONS_PER_S


def _cipher(cluster_key: bytes, label: str, node: int, boot_id: bytes) -> ChaCha20Poly1305:
    sender = node.to_bytes(2, "big") + boot_id
    return ChaCha20Poly1305(_derive(cluster_key, b"openmosix/udp/v1", label, sender, 32))


def _derive(cluster_key: bytes, purpose: bytes, label: str, sender: bytes, length: int) -> bytes:
    info = b"\0".join((purpose, label.encode(), sender))
    return HKDF(hashes.SHA256(), length, None, info).derive(cluster_key)


def _nonce(counter: int) -> bytes:
    return _NONCE_PREFIX + counter.to_bytes(8, "big")
