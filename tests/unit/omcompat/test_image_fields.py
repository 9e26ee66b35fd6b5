"""The hand-written parser of release 0.1.0 still works, against an encoder of the test's own."""

from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st

from omcompat import image_fields
from tests.support.images import image_bytes, task, write_image

U64 = st.integers(0, 2**64 - 1)


def varint(value: int) -> bytes:
    out = bytearray()
    while value > 127:
        out.append(value % 128 + 128)
        value //= 128
    return bytes([*out, value])


def field(number: int, kind: int, value: int | bytes) -> bytes:
    key = varint(number << 3 | kind)
    if kind == 0:
        assert isinstance(value, int)
        return key + varint(value)
    assert isinstance(value, bytes)
    return key + (varint(len(value)) + value if kind == 2 else value)


FIELDS = st.lists(
    st.one_of(
        st.tuples(st.integers(1, 500), st.just(0), U64),
        st.tuples(st.integers(1, 500), st.just(2), st.binary(max_size=200)),
        st.tuples(st.integers(1, 500), st.just(1), st.binary(min_size=8, max_size=8)),
        st.tuples(st.integers(1, 500), st.just(5), st.binary(min_size=4, max_size=4)),
    )
)


@given(FIELDS)
@settings(derandomize=True, deadline=None)
def test_every_field_is_read_back(fields: list[tuple[int, int, int | bytes]]) -> None:
    assert list(image_fields.fields(b"".join(field(*entry) for entry in fields))) == fields


@given(FIELDS, st.dictionaries(st.integers(1, 500), U64, max_size=5))
@settings(derandomize=True, deadline=None)
def test_only_the_named_numbers_change(fields: list[tuple[int, int, int | bytes]], values: dict[int, int]) -> None:
    message = b"".join(field(*entry) for entry in fields)
    expected = [(number, kind, values.get(number, value) if kind == 0 else value) for number, kind, value in fields]
    assert list(image_fields.fields(image_fields.set_varints(message, values))) == expected
    assert image_fields.set_varints(message, {}) == message


@given(st.binary(max_size=300))
@settings(derandomize=True, deadline=None)
def test_garbage_is_a_value_error_or_fields(raw: bytes) -> None:
    try:
        for _, _, value in image_fields.fields(raw):
            assert isinstance(value, int | bytes)
    except ValueError:
        pass


@given(U64)
@settings(derandomize=True, deadline=None)
def test_varints(value: int) -> None:
    assert image_fields.write_varint(value) == varint(value)
    assert image_fields.read_varint(varint(value) + b"rest", 0) == (value, len(varint(value)))


def test_images_are_rewritten(tmp_path: Path) -> None:
    path = tmp_path / "pstree.img"
    write_image(path, task(5), task(6))
    image_fields.rewrite(path, lambda entry: image_fields.set_varints(entry, {2: 9}))
    image_fields.filter_entries(path, lambda entry: image_fields.numbers_of(entry)[1] == 6)
    assert path.read_bytes() == image_bytes(task(6, 9))
