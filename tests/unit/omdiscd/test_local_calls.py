"""The number of a sampled system call is found from the instructions before it."""

import pytest

from omdiscd.balancing.sampling.local_calls import call_number

REGISTERS = {3: 103, 5: 105, **{number: 100 + number for number in range(8, 16)}}


@pytest.mark.parametrize(
    ("code", "number"),
    [
        ("b8 0b 00 00 00 0f 05", 11),
        ("48 c7 c0 18 00 00 00 0f 05", 24),
        ("45 31 d2 44 89 c0 0f 05", 108),  # this and the next: the futex calls of libgomp
        ("45 31 d2 44 89 e8 48 89 ef 89 da 0f 05", 113),
        ("b8 01 00 00 00 48 89 e8 0f 05", 105),
        ("89 d8 0f 05", 103),
        ("48 89 f8 48 89 f7 0f 05", None),  # syscall(3) overwrites the register
    ],
)
def test_the_number_is_a_constant_or_in_a_register(code: str, number: int | None) -> None:
    assert call_number(bytes.fromhex(code), REGISTERS) == number
