"""Finds the place at which a hook can run before a function of the C library acts on its arguments.

A hook at the function's `syscall` would be too late.  glibc before 2.41 lets a thread be cancelled at any instruction
there, and the hooks have no unwind tables.  Later versions have one `syscall` for all such functions.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from iced_x86 import Code, Decoder, Instruction, Mnemonic, Register

from migrated.patcher.instructions import is_plain, jump_targets, written_registers
from migrated.patcher.library import Read
from migrated.patcher.sites import ANY_NUMBER, Site
from migrated.patcher.symbols import exported_functions
from migrated.probe import maps
from migrated.ptrace.code_pages import JUMP_BYTES

_ARGUMENTS: Final = (Register.RDI, Register.RSI, Register.RDX)
_ELF: Final = b"\x7fELF"


def start_sites(text: bytes, code: maps.Mapping, read: Read, positions: Mapping[str, int]) -> Iterator[Site]:
    """A site in each of these functions that the library exports, if its start is understood.  Raises OSError.

    `text`: the machine code of the mapping.  `positions`: for each function, that of the descriptor in its arguments.
    """
    if read(base := code.start - code.offset, len(_ELF)) != _ELF:
        return
    try:
        functions = exported_functions(read, base, code, positions)
    except ValueError:
        return
    for name, place in functions.items():
        start, end = place.start - code.start, place.stop - code.start
        if site := start_site(text, range(start, end), positions[name]):
            yield site


def start_site(text: bytes, function: range, position: int) -> Site | None:
    """The first instruction with room for a jump, if every call reaches it exactly once, with the argument intact."""
    instructions = list(Decoder(64, text[function.start : function.stop], ip=function.start))
    register = _ARGUMENTS[position]
    for index, one in enumerate(instructions):
        if one.len >= JUMP_BYTES and (is_plain(one) or one.is_call_near):
            is_in_loop = any(function.start <= target <= one.ip for target in jump_targets(instructions))
            if is_in_loop or _needs_flags(instructions[index:]):
                return None
            return Site(one.ip, ANY_NUMBER, text[one.ip : one.next_ip], b"", descriptor_register=register)
        if not is_plain(one) or (register in written_registers(one) and not _extends_sign(one)):
            break
    return None


def _extends_sign(one: Instruction) -> bool:
    return one.code == Code.MOVSXD_R64_RM32 and one.op1_register - Register.EAX == one.op0_register - Register.RAX


def _needs_flags(instructions: Iterable[Instruction]) -> bool:
    """Whether these instructions may use the flags that they begin with."""
    first = next((one for one in instructions if one.rflags_read or one.rflags_modified or not is_plain(one)), None)
    if first is None or first.mnemonic == Mnemonic.SYSCALL:  # it only saves them
        return False
    return bool(first.rflags_read) or first.is_jmp_short_or_near
