"""Pages of code that are added to a process, within reach of a relative jump from its C library."""

import struct
from collections.abc import Callable
from typing import Final

from migrated.core.x86 import PAGE_BYTES, WORD, Call
from migrated.probe.maps import Mapping
from migrated.ptrace.tracee import Tracee

JUMP, CALL = b"\xe9", b"\xe8"
JUMP_BYTES: Final = 5
_REACH_BYTES: Final = 1 << 30
"""Half the range of a 32-bit relative jump."""
_READ_WRITE, _READ_EXECUTE = 3, 5
_ANONYMOUS_IF_FREE: Final = 0x100022  # MAP_FIXED_NOREPLACE | MAP_ANONYMOUS | MAP_PRIVATE


def find_page(
    mappings: list[Mapping], read: Callable[[int, int], bytes], mark: bytes, size_bytes: int = PAGE_BYTES
) -> int | None:
    """The address of the code of this size that begins with `mark`, or None.  Raises what `read` raises."""
    for one in mappings:
        is_page_of_code = one.flags == "r-xp" and not one.name and one.end - one.start == size_bytes
        if is_page_of_code and read(one.start, len(mark)) == mark:
            return one.start
    return None


def address_near(mappings: list[Mapping], code: Mapping, size_bytes: int) -> int:
    """Choose the address of new pages: within jump range of `code`, and never in a hole that the program made.

    That is below a program linked at a fixed address, or else above the libraries, since the kernel allocates
    downwards.
    """
    if code.end < _REACH_BYTES:
        return mappings[0].start - PAGE_BYTES - size_bytes
    limit = min([code.start + _REACH_BYTES, *(one.start for one in mappings if one.name == "[stack]")])
    return max([code.end, *(one.end for one in mappings if one.end < limit)]) + PAGE_BYTES


def map_pages(tracee: Tracee, address: int, size_bytes: int) -> None:
    """Have a prepared thread map one page for code, and the rest of `size_bytes` for data.  Raises OSError."""
    tracee.call(Call.MMAP, address, size_bytes, _READ_WRITE, _ANONYMOUS_IF_FREE, WORD, 0)
    tracee.call(Call.MPROTECT, address, PAGE_BYTES, _READ_EXECUTE)


def relative(operation: bytes, at: int, target: int) -> bytes:
    """Encode an instruction at address `at` that ends in the 32-bit distance to `target`."""
    return operation + struct.pack("=i", target - at - len(operation) - 4)
