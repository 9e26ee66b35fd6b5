"""Finds the places where machine code makes a system call, and remembers them for each library.

A *numbered site* is `mov eax, NUMBER`, instructions that only prepare the arguments, and `syscall`.  Besides those,
glibc has *common sites*, which make calls of any number: syscall(2), and those of cancellation.py.
"""

import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final, NamedTuple

from iced_x86 import Code, Instruction, Mnemonic, Register

from migrated.core.x86 import PAGE_BYTES
from migrated.patcher.instructions import decode_around, is_plain, jump_targets, written_registers
from migrated.patcher.library import Read
from migrated.probe.maps import Mapping

ANY_NUMBER: Final = -1
_REACH_BYTES: Final = 96
"""How far from a site a jump into it is seen."""
_CANDIDATE: Final = re.compile(rb"\xb8(?=(.[\0\1])\0\0.{0,48}?\x0f\x05)", re.DOTALL)
"""Only spares decoding the whole library: the opcode of `mov eax`, a small number, and later that of `syscall`."""
_PREPARING_BYTES_MAX: Final = 64
_SYSCALL_FUNCTION: Final = re.compile(
    rb"\x48\x89\xf8\x48\x89\xf7\x48\x89\xd6\x48\x89\xca\x4d\x89\xc2\x4d\x89\xc8"
    rb"(\x4c\x8b\x4c\x24\x08\x0f\x05)"  # mov r9, [rsp+8]; syscall
)
"""glibc's syscall.S."""
_REMEMBERED_MAX: Final = 128


class Site(NamedTuple):
    """The instructions `call` at `address`, which end by making system call `number`.  The first has room for a jump.

    `check`: the next instruction if it is the usual test for an error, and is reached only from here; or else empty.
    The site behind a call of glibc's __syscall_cancel_arch has no `call`.  Its `check` is an instruction there,
    and `load_number` an instruction that puts the number into rax again.
    With `arguments`, `call` is only an instruction near the start of a function; see function_starts.py.
    `is_public`: it is the site of syscall(2), by which a program bypasses the library's other functions.
    """

    address: int
    number: int
    call: bytes
    check: bytes
    load_number: bytes = b""
    arguments: tuple[int, ...] = ()
    is_public: bool = False

    @property
    def end(self) -> int:
        return self.address + len(self.call + self.check)


class Excerpt(NamedTuple):
    """A stretch of code, at `offset` in its mapping, with sites in each page.  Their addresses count from its start."""

    offset: int
    text: bytes
    sites: tuple[Site, ...]


Search = Callable[[bytes, Mapping, Read], Iterable[Site]]
"""Chooses the sites in the machine code of a mapping."""
_remembered: dict[tuple[Search, str, int], tuple[Excerpt, ...]] = {}
"""What was found before, by the name and size of the mapping."""


def find_sites(code: Mapping, read: Read, search: Search) -> tuple[Excerpt, ...]:
    """The parts of `code` that have sites.  Code that was searched before is only compared.  Raises OSError."""
    key = search, os.path.basename(code.name), code.end - code.start
    found = _remembered.get(key)
    if found is None or any(read(code.start + one.offset, len(one.text)) != one.text for one in found):
        text = read(code.start, code.end - code.start)
        found = _excerpts(text, search(text, code, read))
        if found and key not in _remembered and len(_remembered) < _REMEMBERED_MAX:
            _remembered[key] = found
    return found


def numbered_sites(text: bytes, numbers: Collection[int]) -> Iterator[Site]:
    """The sites of these calls in the machine code `text`."""
    for found in _CANDIDATE.finditer(text):
        number = int.from_bytes(found[1], "little")
        if number in numbers and (site := _numbered_site(text, found.start(), number)):
            yield site


def syscall_function(text: bytes) -> list[Site]:
    """The site of syscall(2), if `text` has glibc's."""
    found = _SYSCALL_FUNCTION.search(text)
    return [Site(found.start(1), ANY_NUMBER, found[1], b"", is_public=True)] if found else []


def _numbered_site(text: bytes, at: int, number: int) -> Site | None:
    around = decode_around(text, at, _REACH_BYTES)
    load, *rest = [one for one in around if one.next_ip > at]
    if load.ip != at or load.code != Code.MOV_R32_IMM32:  # the bytes are a part of another instruction
        return None
    for index, one in enumerate(rest):
        if one.mnemonic == Mnemonic.SYSCALL:
            check = next(filter(_tests_for_error, rest[index + 1 : index + 2]), None)
            if check is None or any(at < target <= check.ip for target in jump_targets(around)):
                return Site(at, number, text[at : one.next_ip], b"")
            return Site(at, number, text[at : one.next_ip], text[check.ip : check.next_ip])
        if not is_plain(one) or Register.RAX in written_registers(one) or one.next_ip - at > _PREPARING_BYTES_MAX:
            break
    return None


def _tests_for_error(one: Instruction) -> bool:
    """Whether it is `cmp rax, -4096`, or that with eax or -4095."""
    return one.code in (Code.CMP_RAX_IMM32, Code.CMP_EAX_IMM32) and one.immediate(1) & 0xFFFF_FFFE == 0xFFFF_F000


def _excerpts(text: bytes, sites: Iterable[Site]) -> tuple[Excerpt, ...]:
    groups: list[list[Site]] = []
    for site in sorted(sites):
        if not groups or site.address - groups[-1][-1].address > PAGE_BYTES:
            groups.append([])
        groups[-1].append(site)
    return tuple(_excerpt(text, group) for group in groups)


def _excerpt(text: bytes, sites: list[Site]) -> Excerpt:
    """It includes the code from which a `load_number` was derived, so that a comparison notices a change there."""
    start = max(0, min(one.address - _REACH_BYTES * bool(one.load_number) for one in sites))
    end = max(one.end for one in sites)
    return Excerpt(start, text[start:end], tuple(one._replace(address=one.address - start) for one in sites))
