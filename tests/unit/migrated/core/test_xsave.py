"""Registers saved on another processor are converted to this processor's layout."""

import struct

from migrated.core.xsave import FXSAVE_BYTES, XsaveLayout, converted, converted_frame, frame_bytes, would_lose_data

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


def signal_frame(layout: XsaveLayout, size: int) -> bytes:
    """Each component is filled with its number."""
    components = SSE | sum(1 << number for number, _, _ in layout)
    made = bytearray(buffer(size, 0, components, b"\0") + b"EXPF")
    struct.pack_into("=IIQI", made, 464, 0x4650_5853, size + 4, components, size)
    for number, offset, length in layout:
        made[offset : offset + length] = bytes([number]) * length
    return bytes(made)


def test_a_signal_frame_is_converted_only_if_its_registers_fit() -> None:
    of_intel = ((2, 576, 256), (5, 1088, 64), (6, 1152, 512), (7, 1664, 1024), (9, 2688, 8))
    of_amd = ((2, 576, 256), (5, 832, 64), (6, 896, 512), (7, 1408, 1024), (9, 2432, 8))
    found = converted_frame(signal_frame(of_intel, 2696), of_intel, of_amd)
    assert found is not None
    assert (len(found), found[: frame_bytes(found)]) == (2700, signal_frame(of_amd[:-1], 2432))
    assert converted_frame(signal_frame(of_amd, 2440), of_amd, of_intel) is None
    assert converted_frame(signal_frame(of_intel, 2696), of_intel, of_intel[:1]) is None
