"""Which BPF programs pass every packet."""

import struct

import pytest

from migrated.core.packet_programs import passes_every_packet


def instruction(opcode: int, destination: int = 0, offset: int = 0, constant: int = 0) -> bytes:
    return struct.pack("<BBhi", opcode, destination, offset, constant)


ALLOW, DENY, EXIT = instruction(0xB7, constant=1), instruction(0xB7), instruction(0x95)
COUNT = instruction(0x63, 10, -4) + instruction(0x85, constant=1) + instruction(0xDB)


def skip_if_zero(register: int, count: int) -> bytes:
    return instruction(0x15, register, count)


@pytest.mark.parametrize("code", [ALLOW + EXIT, ALLOW + skip_if_zero(0, 4) + COUNT + ALLOW + EXIT])
def test_a_program_that_at_most_counts_does(code: bytes) -> None:
    assert passes_every_packet(code)


@pytest.mark.parametrize(
    "code",
    [
        pytest.param(b"", id="hidden"),
        pytest.param(DENY + EXIT, id="denies"),
        pytest.param(ALLOW + skip_if_zero(8, 1) + DENY + EXIT, id="denies some"),
        pytest.param(DENY + skip_if_zero(8, 1) + ALLOW + EXIT, id="allows some"),
        pytest.param(ALLOW + COUNT + EXIT, id="returns the result of a call"),
        pytest.param(instruction(0x85, constant=12) + ALLOW + EXIT, id="tail call"),
        pytest.param(instruction(0x63, 1, 8) + ALLOW + EXIT, id="marks"),
    ],
)
def test_any_other_may_not(code: bytes) -> None:
    assert not passes_every_packet(code)
