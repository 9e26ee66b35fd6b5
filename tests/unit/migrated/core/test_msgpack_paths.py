"""File names survive MessagePack encoding whatever bytes they contain."""

import contextlib
import os

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from migrated.core.msgpack_paths import decode, encode


class Record(msgspec.Struct, tag=True):
    cwd: str
    by_name: dict[str, tuple[int, bytes]]
    by_number: dict[int, list[str]]


DECODER = msgspec.msgpack.Decoder(Record)
names = st.binary().map(os.fsdecode)
records = st.builds(
    Record,
    names,
    st.dictionaries(names, st.tuples(st.integers(0, 9), st.binary()), max_size=3),
    st.dictionaries(st.integers(0, 9), st.lists(names, max_size=3), max_size=3),
)


@given(records)
def test_a_record_comes_back_as_it_was(record: Record) -> None:
    assert decode(encode(record), DECODER) == record


def test_a_record_of_unicode_is_plain_messagepack() -> None:
    record = Record("/home/jörg", {}, {})
    assert encode(record) == msgspec.msgpack.encode(record)


@given(st.binary())
def test_random_bytes_raise_only_the_documented_errors(noise: bytes) -> None:
    with contextlib.suppress(msgspec.MsgspecError, ValueError):
        assert isinstance(decode(b"\xc1" + noise, DECODER), Record)
