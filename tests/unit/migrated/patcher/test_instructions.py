"""The first instructions of a function are copied whole, and their branches still reach the same addresses."""

import pytest

from migrated.patcher.instructions import relocate, relocate_prologue

FUNCTION, COPY = 0x1000, 0x2000


@pytest.mark.parametrize(
    ("first", "copied"),
    [
        ("8b7708 488b07", "8b7708 488b07 e9fbefffff"),  # sem_post of glibc 2.36
        ("f30f1efa 53", "f30f1efa 53 e9fbefffff"),  # sem_wait of 2.39
        ("48817e08ffc99a3b", "48817e08ffc99a3b e9fbefffff"),  # sem_timedwait
        ("4154 488b442408", "4154 488b442408 e9fbefffff"),  # an operand with an index byte
        ("83fe01 772b", "83fe01 0f8727f0ffff e9f7efffff"),  # sem_clockwait of 2.36: ja 0x1030
        ("55 4889e5 4157", "55 4889e5 4157 e9fbefffff"),  # a frame pointer
        ("803d0010000000", "803d0000000000 e9fbefffff"),  # cmp byte [0x2007], 0, relative to rip
        # sem_wait of 2.36: call 0x1109 becomes lea r11, [0x1009]; push r11; jmp 0x1109
        ("53 4889fb e800010000", "53 4889fb 4c8d1dfeefffff 4153 e9f7f0ffff e9f2efffff"),
    ],
)
def test_known_instructions_are_relocated(first: str, copied: str) -> None:
    start = bytes.fromhex(first)
    assert relocate_prologue(start + b"\x90\x90\xc3", FUNCTION, COPY) == (len(start), bytes.fromhex(copied))


@pytest.mark.parametrize(
    ("function", "why"),
    [
        ("31c0 ffe7 90 c3", "the instruction ffe7, which cannot be moved"),  # jmp rdi
        ("31c0 c3", "too short"),
        ("488b07 85c0 90 75fb c3", "a branch leads into"),
    ],
)
def test_anything_else_is_refused(function: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        relocate_prologue(bytes.fromhex(function), FUNCTION, COPY)


def test_branches_within_a_copy_stay_in_it_and_a_later_call_is_made_by_the_original() -> None:
    code = bytes.fromhex("b801000000 7505 e800010000 90 7400")  # jne to the nop; call; je to the end
    assert relocate(code, FUNCTION, COPY) == bytes.fromhex("b801000000 0f8505000000 e9f7efffff 90 0f8400000000")
