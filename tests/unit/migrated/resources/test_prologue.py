"""The first instructions of a function are copied whole, and their branches still reach the same addresses."""

import pytest

from migrated.resources.semaphores.prologue import relocate

FUNCTION, COPY = 0x1000, 0x2000


@pytest.mark.parametrize(
    ("first", "copied"),
    [
        ("8b7708 488b07", "8b7708 488b07 e9fbefffff"),  # sem_post of glibc 2.36
        ("f30f1efa 53", "f30f1efa 53 e9fbefffff"),  # sem_wait of 2.39
        ("48817e08ffc99a3b", "48817e08ffc99a3b e9fbefffff"),  # sem_timedwait
        ("4154 488b442408", "4154 488b442408 e9fbefffff"),  # an operand with an index byte
        ("83fe01 772b", "83fe01 0f8727f0ffff e9f7efffff"),  # sem_clockwait of 2.36: ja 0x1030
        # sem_wait of 2.36: call 0x1109 becomes lea r11, [0x1009]; push r11; jmp 0x1109
        ("53 4889fb e800010000", "53 4889fb 4c8d1dfeefffff 4153 e9f7f0ffff e9f2efffff"),
    ],
)
def test_known_instructions_are_relocated(first: str, copied: str) -> None:
    start = bytes.fromhex(first)
    assert relocate(start + b"\x90\x90\xc3", FUNCTION, COPY) == (len(start), bytes.fromhex(copied))


@pytest.mark.parametrize(
    ("function", "why"),
    [
        ("488b0500100000 c3", "unknown instruction 488b0500"),  # relative to rip
        ("31c0 c3", "unknown instruction c3"),
        ("488b07 85c0 90 75fb c3", "a branch leads into"),
    ],
)
def test_anything_else_is_refused(function: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        relocate(bytes.fromhex(function), FUNCTION, COPY)
