"""Registers saved on another processor are converted to this processor's layout."""

import struct

from migrated.core.xsave import FXSAVE_BYTES, converted, would_lose_data

SSE, AVX, AVX_512, PKRU = 0b11, 0b100, 0b1110_0000, 1 << 9
AVX_BYTES, PKRU_BYTES = 832, 2696


def buffer(size: int, enabled: int, in_use: int, fill: bytes) -> bytes:
    made = bytearray(fill * size)
    struct.pack_into("=Q", made, 464, enabled)
    struct.pack_into("=Q56x", made, 512, in_use)
    return bytes(made)


def test_a_buffer_of_the_same_processor_is_unchanged() -> None:
    state = buffer(AVX_BYTES, SSE | AVX, SSE, b"t")
    assert converted(state, buffer(AVX_BYTES, SSE | AVX, SSE | AVX, b"h")) == state


def test_components_that_home_lacks_are_dropped() -> None:
    everything = SSE | AVX | AVX_512 | PKRU
    state, home = buffer(PKRU_BYTES, everything, everything, b"t"), buffer(AVX_BYTES, SSE | AVX, SSE, b"h")
    assert converted(state, home) == buffer(AVX_BYTES, SSE | AVX, SSE | AVX, b"t")


def test_components_that_the_host_lacks_keep_their_values() -> None:
    state, home = buffer(AVX_BYTES, SSE | AVX, SSE, b"t"), buffer(PKRU_BYTES, SSE | AVX | PKRU, SSE | AVX | PKRU, b"h")
    assert converted(state, home) == buffer(AVX_BYTES, SSE | AVX | PKRU, SSE | PKRU, b"t") + home[AVX_BYTES:]


def test_a_processor_without_xsave_has_the_legacy_area() -> None:
    state, legacy = buffer(AVX_BYTES, SSE | AVX, SSE | AVX, b"t"), b"l" * FXSAVE_BYTES
    assert converted(state, legacy) == state[:FXSAVE_BYTES]
    richer = converted(legacy, buffer(AVX_BYTES, SSE | AVX, 0, b"h"))
    assert (richer[:464], richer[512:520], len(richer)) == (legacy[:464], struct.pack("=Q", SSE), AVX_BYTES)


INTEL, AMD = ((2, 576, 256), (9, 2688, 8)), ((2, 576, 256), (9, 2432, 8))


def test_components_are_copied_to_their_places_here() -> None:
    everything = SSE | AVX | PKRU
    state = buffer(PKRU_BYTES, everything, everything, b"t")[:2688] + b"the keys"
    result = converted(state, buffer(2440, everything, SSE, b"h"), INTEL, AMD)
    assert result == state[:AVX_BYTES] + b"h" * (2432 - AVX_BYTES) + b"the keys"


def test_only_data_in_missing_registers_is_a_loss() -> None:
    wide, everything = (*INTEL, (7, 1664, 1024)), SSE | AVX | AVX_512 | PKRU
    assert would_lose_data(buffer(PKRU_BYTES, everything, everything, b"t"), wide, AMD)
    assert not would_lose_data(buffer(PKRU_BYTES, everything, everything, b"t"), wide, wide)
    assert not would_lose_data(buffer(PKRU_BYTES, everything, everything, b"\0"), wide, AMD)
    assert not would_lose_data(buffer(PKRU_BYTES, everything, SSE | AVX | PKRU, b"t"), wide, AMD[:1])
