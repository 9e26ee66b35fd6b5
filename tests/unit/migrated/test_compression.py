"""Records are compressed only where that saves time, and a frame must hold exactly what its record says."""

import itertools
import os

import pytest

from migrated.linux.tcp_info import TcpProgress
from migrated.memory.compression import RecordCompressor, decompress

TEXT, RANDOM = memoryview(b"".join(b"%16d" % number for number in range(4096))), memoryview(os.urandom(65536))
GIGABIT = TcpProgress(delivered_bytes=60 * 10**6, busy_s=1.0, backlog_bytes=400_000)
FRAME = RecordCompressor().compress(TEXT, GIGABIT)


def test_a_record_that_would_wait_for_a_slow_link_shrinks() -> None:
    assert len(FRAME) < len(TEXT) / 2
    assert decompress(memoryview(FRAME), len(TEXT)) == TEXT


def test_the_size_of_a_record_does_not_tell_a_right_guess_from_a_wrong_one() -> None:
    secret = os.urandom(16)

    def sizes(guess: bytes) -> set[int]:
        record = memoryview((RANDOM[:4000].tobytes() + secret + guess).ljust(1 << 16, b"."))
        return {len(RecordCompressor().compress(record, GIGABIT)) for _ in range(400)}

    assert sizes(secret) == sizes(os.urandom(16)) == {8 << 10, 16 << 10, 24 << 10}


@pytest.mark.parametrize(
    "link",
    [GIGABIT._replace(busy_s=0.1), GIGABIT._replace(backlog_bytes=1400), TcpProgress(0, 0.0, 0)],
    ids=["fast", "idle", "new"],
)
def test_nothing_is_compressed_for_a_link_that_is_not_the_limit(link: TcpProgress) -> None:
    assert RecordCompressor().compress(TEXT, link) == b""


def test_random_data_is_sent_as_it_is_and_compression_resumes_after_it() -> None:
    compressor = RecordCompressor(clock=lambda: 0.0)
    assert not any(compressor.compress(RANDOM, GIGABIT) for _ in range(200))
    shrunk = [bool(compressor.compress(TEXT, GIGABIT)) for _ in range(40)]
    assert not shrunk[0]
    assert all(shrunk[32:])


@pytest.mark.parametrize(("takes_s", "tried"), [(0.001, range(1000, 1001)), (0.005, range(20, 50))])
def test_compression_that_is_slower_than_the_link_is_seldom_tried(takes_s: float, tried: range) -> None:
    compressor = RecordCompressor(clock=itertools.count(0.0, takes_s).__next__)  # sending takes 1.1 ms
    assert sum(bool(compressor.compress(TEXT, GIGABIT)) for _ in range(1000)) in tried


@pytest.mark.parametrize(
    ("frame", "more_bytes"),
    [(FRAME, -1), (FRAME, 1), (FRAME[:100], 0), (FRAME + b"!", 0), (b"!" + FRAME, 0), (b"", 0)],
    ids=["larger", "smaller", "cut", "with a rest", "no frame", "empty"],
)
def test_a_frame_that_does_not_fit_its_record_is_refused(frame: bytes, more_bytes: int) -> None:
    with pytest.raises(ValueError):
        decompress(memoryview(frame), len(TEXT) + more_bytes)
