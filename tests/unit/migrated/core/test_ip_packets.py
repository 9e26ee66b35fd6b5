"""Parsing, answering and building the IP packets between a body and its home."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from migrated.core.ip_packets import (
    FIN,
    HEADER_BYTES,
    SYN,
    TCP,
    UDP,
    Address,
    datagram,
    fin_ack,
    finish_checksum,
    group_of,
    is_loopback_6,
    on_ethernet,
    parse,
    payload,
    reset_for,
    unreachable,
)

PAIRS = [(("10.0.0.1", 40000), ("192.0.2.7", 80)), (("fd00::1", 40000), ("2001:db8::7", 80))]


def first_segment(source: Address, target: Address) -> bytes:
    """A SYN as a kernel would send it, except for its checksum."""
    bare = datagram(source, target, b"\0" * 12)
    start = HEADER_BYTES + (20 if "." in source[0] else 40)
    protocol = HEADER_BYTES + (9 if "." in source[0] else 6)
    header = struct.pack("!HHIIBBHHH", source[1], target[1], 7, 0, 5 << 4, SYN, 1000, 0, 0)
    return bare[:protocol] + bytes([TCP]) + bare[protocol + 1 : start] + header


def has_valid_checksum(data: bytes) -> bool:
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    return total % 0xFFFF == 0


@pytest.mark.parametrize(("source", "target"), PAIRS)
def test_a_built_datagram_parses_back(source: Address, target: Address) -> None:
    frame = datagram(source, target, b"hello")
    packet = parse(frame)
    assert packet is not None
    assert (packet.protocol, packet.origin, packet.destination) == (UDP, source, target)
    assert payload(packet, frame) == b"hello"
    assert not packet.opens
    if "." in source[0]:
        assert has_valid_checksum(frame[HEADER_BYTES : HEADER_BYTES + 20])


@pytest.mark.parametrize(("source", "target"), PAIRS)
def test_a_reset_goes_to_the_sender_and_acknowledges_the_syn(source: Address, target: Address) -> None:
    frame = first_segment(source, target)
    packet = parse(frame)
    assert packet is not None
    assert packet.opens
    answer = reset_for(packet, frame)
    back = parse(answer)
    assert back is not None
    assert (back.origin, back.destination, back.flags) == (target, source, 4 | 16)
    assert struct.unpack_from("!I", answer, back.start + 8) == (8,)


def test_unreachable_quotes_the_packet_with_a_right_checksum() -> None:
    frame = first_segment(*PAIRS[0])
    packet = parse(frame)
    assert packet is not None
    message = unreachable(packet, frame, 1)[HEADER_BYTES + 20 :]
    assert message[:2] == b"\x03\x01"
    assert has_valid_checksum(message)
    assert message[8:] == frame[HEADER_BYTES:]


@given(st.binary(max_size=100))
def test_nonsense_is_no_packet_and_no_error(data: bytes) -> None:
    packet = parse(data)
    assert packet is None or packet.protocol in (TCP, UDP)


def test_a_fragment_is_left_out() -> None:
    frame = bytearray(datagram(*PAIRS[0], b"x" * 20))
    frame[HEADER_BYTES + 6 : HEADER_BYTES + 8] = struct.pack("!H", 0x2000)
    assert parse(bytes(frame)) is None


@pytest.mark.parametrize(("source", "target"), PAIRS)
def test_a_finished_datagram_has_a_valid_checksum(source: Address, target: Address) -> None:
    frame = datagram(source, target, b"hello!")
    packet = finish_checksum(frame)
    start = 20 if "." in source[0] else 40
    addresses = packet[12:20] if start == 20 else packet[8:40]
    segment = packet[start:]
    assert len(packet) == len(frame) - HEADER_BYTES
    assert has_valid_checksum(addresses + struct.pack("!HH", UDP, len(segment)) + segment)


def test_ipv6_loopback_frames_are_recognised() -> None:
    inside = datagram(("::1", 1), ("::1", 2), b"x")
    assert is_loopback_6(inside)
    assert not is_loopback_6(datagram(("fd00::1", 1), ("fd00::2", 2), b"x"))
    assert not is_loopback_6(datagram(("127.0.0.1", 1), ("127.0.0.1", 2), b"x"))


@pytest.mark.parametrize(
    ("source", "target", "group"),
    [("10.0.0.1", "239.1.2.3", True), ("10.0.0.1", "240.0.0.1", False), ("fd00::1", "ff05::7", True)],
)
def test_multicast_destinations_are_recognised(source: str, target: str, group: bool) -> None:
    assert (group_of(datagram((source, 1), (target, 2), b"x")) is not None) == group


def test_an_ethernet_header_moves_where_the_checksum_begins() -> None:
    inside = datagram(("::1", 1), ("::1", 2), b"x")
    framed = on_ethernet(inside)
    assert framed[HEADER_BYTES + 14 :] == inside[HEADER_BYTES:]
    assert struct.unpack_from("=H", framed, 6)[0] == struct.unpack_from("=H", inside, 6)[0] + 14


@pytest.mark.parametrize(("source", "target"), PAIRS)
def test_a_fin_is_acknowledged(source: Address, target: Address) -> None:
    said = first_segment(source, target)
    said = said[:-7] + bytes([FIN]) + said[-6:] + b"last words"
    packet = parse(said)
    assert packet is not None
    answer = fin_ack(packet, said)
    back = parse(answer)
    assert back is not None
    assert (back.origin, back.destination, back.flags & FIN) == (target, source, FIN)
    assert struct.unpack_from("!II", answer, back.start + 4) == (0, 7 + len(b"last words") + 1)
