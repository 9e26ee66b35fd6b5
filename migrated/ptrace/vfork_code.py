"""The machine code by which a thread repeats its vfork(2), and the new child goes on where an earlier one was.  Pure.

The thread enters it with all signals blocked, as it cannot take any during a vfork.  A handler would overwrite the
child's part of the stack.  Source: System V ABI for x86-64, A.2.1; Intel's Software Developer's Manual, volume 2.
"""

import signal
import struct
from collections.abc import Iterable, Sequence
from itertools import chain, repeat
from typing import Final, NamedTuple

from migrated.core.x86 import WORD, Call, Registers
from migrated.ptrace.code_pages import JUMP, relative
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION

Argument = int | bytes | None
"""A number, data to be passed by its address, or None for the result of the previous call."""
Replayed = tuple[Call, *tuple[Argument, ...]]
"""A system call and up to five arguments.  The others are 0."""

_REGISTERS: Final = ("rax", "rcx", "rdx", "rbx", "rsp", "rbp", "rsi", "rdi", *(f"r{number}" for number in range(8, 16)))
"""In the order of their numbers in an instruction."""
_ARGUMENTS: Final = ("rdi", "rsi", "rdx", "r10", "r8")
_FXSAVE_BYTES, _FXSAVE_ALIGNMENT = 512, 16
_TEST_RESULT, _IF_ZERO, _IF_NEGATIVE = bytes.fromhex("4885c0"), b"\x0f\x84", b"\x0f\x88"
_KEEP_RESULT: Final = bytes.fromhex("488d642480 50")  # lea rsp, [rsp-128]; push rax
_TAKE_RESULT: Final = b"\x58"  # pop rax
_TAKE_FLAGS: Final = b"\x9d"  # popfq
_FXRSTOR: Final = bytes.fromhex("480fae08")  # fxrstor64 [rax]
_JUMP_TO_WORD: Final = bytes.fromhex("ff2500000000")  # jmp [rip]
_FAILURE: Final = b"openMosix: a new process could not get its files or settings back after a move, and exits.\n"
_FAILURE_STATUS: Final = 127


class Continuation(NamedTuple):
    """The registers and the blocked signals with which a thread goes on."""

    registers: Registers
    mask: int


def assemble(
    address: int,
    parent: Continuation,
    child: Continuation,
    vector_registers: bytes,
    calls: Sequence[Replayed],
    lent: Iterable[int] = (),
) -> bytes:
    """The code for `address`, where the parent enters it.  Its length does not depend on any address or register.

    `parent`: as it returns from its vfork.  `calls`: what the new child does first.  `lent`: the descriptors that the
    parent has only for the child to inherit.

    The parent enters with the child's vector registers, which a move converts for the next processor and the new child
    inherits.  Its own are `vector_registers`, from `Tracee.xstate`.  It gets back those of x87 and SSE: the ABI
    preserves no wider ones across a call.
    """
    code = _Code(address)
    to_start = code.forward(JUMP)
    failure = code.here
    code.call((Call.WRITE, 2, _FAILURE, len(_FAILURE)))
    code.call((Call.EXIT_GROUP, _FAILURE_STATUS))

    code.arrive(to_start)
    code.load("rax", parent.registers.orig_rax)
    code.text += SYSCALL_INSTRUCTION + _TEST_RESULT
    to_child = code.forward(_IF_ZERO)
    code.text += _KEEP_RESULT
    for fd in lent:
        code.call((Call.CLOSE, fd))
    code.load("rax", code.data(vector_registers[:_FXSAVE_BYTES], _FXSAVE_ALIGNMENT))
    code.text += _FXRSTOR
    code.set_mask(parent.mask)
    code.text += _TAKE_RESULT
    code.resume(parent.registers, _REGISTERS[1:])

    code.arrive(to_child)
    code.load("rsp", child.registers.rsp)
    for call in calls:
        code.call(call)
        code.text += _TEST_RESULT
        code.text += relative(_IF_NEGATIVE, code.here, failure)
    code.set_mask(child.mask)
    code.load("rax", child.registers.eflags)
    code.text += _KEEP_RESULT + _TAKE_FLAGS
    code.resume(child.registers, _REGISTERS)
    return bytes(code.text)


class _Code:
    """Instructions, with their data between them."""

    def __init__(self, address: int) -> None:
        self._address = address
        self.text = bytearray()

    @property
    def here(self) -> int:
        return self._address + len(self.text)

    def forward(self, jump: bytes) -> int:
        """Add a jump to the place where `arrive` is called with the result."""
        self.text += relative(jump, self.here, self.here)
        return len(self.text)

    def arrive(self, jump_end: int) -> None:
        struct.pack_into("=i", self.text, jump_end - 4, len(self.text) - jump_end)

    def data(self, data: bytes, alignment: int = 1) -> int:
        """Add `data` and a jump over it, and return its address."""
        over = self.forward(JUMP)
        self.text += bytes(-len(self.text) % alignment)
        address = self.here
        self.text += data
        self.arrive(over)
        return address

    def load(self, register: str, value: int | None) -> None:
        """Set a register to `value`, or to rax if that is None."""
        high, low = divmod(_REGISTERS.index(register), 8)
        if value is None:
            self.text += bytes((0x48 | high, 0x89, 0xC0 | low))
        else:
            self.text += struct.pack("=BBQ", 0x48 | high, 0xB8 | low, value & WORD)

    def call(self, call: Replayed) -> None:
        for register, argument in zip(_ARGUMENTS, chain(call[1:], repeat(0)), strict=False):
            self.load(register, self.data(argument) if isinstance(argument, bytes) else argument)
        self.load("rax", call[0])
        self.text += SYSCALL_INSTRUCTION

    def set_mask(self, mask: int) -> None:
        self.call((Call.RT_SIGPROCMASK, signal.SIG_SETMASK, struct.pack("=Q", mask), 0, 8))

    def resume(self, registers: Registers, names: Sequence[str]) -> None:
        for name in names:
            self.load(name, getattr(registers, name))
        self.text += _JUMP_TO_WORD + struct.pack("=Q", registers.rip)
