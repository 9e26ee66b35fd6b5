"""Identifies this machine's processor with the CPUID and XGETBV instructions, as programs do.

/proc/cpuinfo is not enough: its flags depend on the kernel's version, and it has no XSAVE layout.
"""

import ctypes
import functools
import mmap
import os

from migrated.core.processor import Processor, identify
from migrated.linux.libc import libc

# void cpuid(uint32_t leaf, uint32_t subleaf, uint32_t out[4])
_CPUID = bytes.fromhex(
    "53"  # push %rbx
    "4989d0"  # mov %rdx, %r8
    "89f8"  # mov %edi, %eax
    "89f1"  # mov %esi, %ecx
    "0fa2"  # cpuid
    "418900"  # mov %eax, (%r8)
    "41895804"  # mov %ebx, 4(%r8)
    "41894808"  # mov %ecx, 8(%r8)
    "4189500c"  # mov %edx, 12(%r8)
    "5b"  # pop %rbx
    "c3"  # ret
)
# uint64_t xcr0(void)
_XCR0 = bytes.fromhex(
    "31c9"  # xor %ecx, %ecx
    "0f01d0"  # xgetbv
    "48c1e220"  # shl $32, %rdx
    "4809d0"  # or %rdx, %rax
    "c3"  # ret
)
_Registers = ctypes.c_uint32 * 4


@functools.cache
def this_processor() -> Processor:
    """The processor of this machine, which must be an x86-64.  Raises OSError where no page may be made executable."""
    with mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE) as page:
        page.write(_CPUID + _XCR0)
        address = ctypes.addressof(ctypes.c_char.from_buffer(page))
        if libc.mprotect(address, mmap.PAGESIZE, mmap.PROT_READ | mmap.PROT_EXEC):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        instruction = ctypes.CFUNCTYPE(None, ctypes.c_uint32, ctypes.c_uint32, _Registers)(address)

        def cpuid(leaf: int, subleaf: int) -> tuple[int, int, int, int]:
            instruction(leaf, subleaf, registers := _Registers())
            return registers[0], registers[1], registers[2], registers[3]

        return identify(cpuid, ctypes.CFUNCTYPE(ctypes.c_uint64)(address + len(_CPUID)))
