"""The page stream: as a stranger's bytes, and as the records of a node that has the key."""

import struct
from collections.abc import Sequence

from cryptography.hazmat.primitives.ciphers.aead import AESOCB3

from migrated.core.page_runs import Run, size_of
from migrated.linux.tcp_info import TcpProgress
from migrated.memory.compression import RecordCompressor
from migrated.memory.stream import StreamBroken, _Connection
from tests.fuzz.byte_stream import ByteStream
from tests.fuzz.inputs import SEPARATOR

_KEY = bytes(16)
_CIPHER = AESOCB3(_KEY)
_RECORD = b"x" * 24 + struct.pack("!QQQQII", 0x1000, 16, 0x3000, 8, 2, 7)
_FRAME = RecordCompressor().compress(memoryview(bytes(65536)), TcpProgress(0, 1.0, 1 << 20)).rstrip(b"\0") + bytes(8)
_COMPRESSED = _FRAME + struct.pack("!QQII", 0x1000, 65536, 1, 7 | 1 << 30)
SEEDS = [SEPARATOR.join([_RECORD, struct.pack("!II", 0, 0), _COMPRESSED, struct.pack("!II", 0, 0xFFFF_FFFF)])]


class _CheckingSink:
    def is_ready(self, pid: int) -> bool:
        return True

    def write(self, pid: int, runs: Sequence[Run], data: memoryview) -> None:
        assert size_of(runs) == len(data)


def _read_sibling(_pid: int, runs: Sequence[Run], into: memoryview) -> bool:
    assert size_of(runs) == len(into)
    return True


def _is_complete(stream: bytes) -> bool:
    connection = _Connection(ByteStream(stream), _KEY, 1)
    try:
        while connection.receive_round(_CheckingSink(), _read_sibling):
            pass
    except StreamBroken:
        return False
    return True


def run(data: bytes) -> bool:
    assert not _is_complete(data)
    records = [_CIPHER.encrypt(at.to_bytes(12), plain, None) for at, plain in enumerate(data.split(SEPARATOR))]
    return _is_complete(b"".join(len(record).to_bytes(4) + record for record in records))
