"""Finds the place at which a hook can run before a function of the C library acts on its arguments.

A hook at the function's `syscall` would be too late.  glibc before 2.41 lets a thread be cancelled at any instruction
there, and the hooks have no unwind tables.  Later versions have one `syscall` for all such functions.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from iced_x86 import Code, Decoder, Instruction, Mnemonic, Register

from migrated.patcher.instructions import is_plain, jump_targets, written_registers
from migrated.patcher.library import Read
from migrated.patcher.sites import Site
from migrated.patcher.symbols import exported_functions
from migrated.probe import maps
from migrated.ptrace.code_pages import JUMP_BYTES

_ARGUMENTS: Final = (Register.RDI, Register.RSI, Register.RDX, Register.RCX)
_ELF: Final = b"\x7fELF"


class Hook(NamedTuple):
    """`number`: the system call that a function amounts to.  `positions`: those of the arguments that its hook gets."""

    number: int
    positions: tuple[int, ...]


def start_sites(text: bytes, code: maps.Mapping, read: Read, hooks: Mapping[str, Hook]) -> Iterator[Site]:
    """A site in each of these functions that the library exports, if its start is understood.  Raises OSError.

    `text`: the machine code of the mapping.
    """
    if read(base := code.start - code.offset, len(_ELF)) != _ELF:
        return
    try:
        functions = exported_functions(read, base, code, hooks)
    except ValueError:
        return
    for name, place in functions.items():
        start, end = place.start - code.start, place.stop - code.start
        if site := start_site(text, range(start, end), hooks[name]):
            yield site


def start_site(text: bytes, function: range, hook: Hook) -> Site | None:
    """The first instruction with room for a jump, if every call reaches it exactly once, with the arguments intact."""
    instructions = list(Decoder(64, text[function.start : function.stop], ip=function.start))
    registers = tuple(_ARGUMENTS[position] for position in hook.positions)
    for index, one in enumerate(instructions):
        if one.len >= JUMP_BYTES and (is_plain(one) or one.is_call_near):
            is_in_loop = any(function.start <= target <= one.ip for target in jump_targets(instructions))
            if is_in_loop or _needs_flags(instructions[index:]):
                return None
            return Site(one.ip, hook.number, text[one.ip : one.next_ip], b"", arguments=registers)
        if not is_plain(one) or (set(registers) & set(written_registers(one)) and not _extends_sign(one)):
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
