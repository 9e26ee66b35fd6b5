"""A READ by which the host asks whether the bytes that it has are still the file's.

The request ends with a random key and the GMAC of those bytes.  Home reads the file as for any READ.  If its bytes have
the same GMAC, it answers with the error UNCHANGED instead of sending them.  So no time stamp is trusted, and neither is
the host's cache.

GMAC is much faster than SHA-256 on most processors.  Under a key that is chosen after the contents, two different
megabytes collide with a probability below 2**-110.
"""

import errno
import os
from typing import Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from migrated.mfs.protocol.fuse_structs import READ_IN

UNCHANGED: Final = errno.EALREADY
CACHED_BYTES_MIN: Final = 256 << 10
"""A smaller file takes one READ, whether the host has it or not."""
_KEY_BYTES, _CONDITION_BYTES = 16, 32
_NONCE: Final = bytes(12)  # a key is used for one request


def condition_for(data: bytes) -> bytes:
    """What to append to the READ of a range in which the host has `data`."""
    return _condition(os.urandom(_KEY_BYTES), data)


def is_unchanged(body: memoryview, data: memoryview) -> bool:
    """Whether the READ with this body says that the host has `data` already."""
    sent = bytes(body[READ_IN.size :])
    return len(sent) == _CONDITION_BYTES and sent == _condition(sent[:_KEY_BYTES], data)


def _condition(key: bytes, data: bytes | memoryview) -> bytes:
    return key + AESGCM(key).encrypt(_NONCE, b"", data)
