"""Enlarges the area on the stack in which glibc's loader saves the registers while it binds a symbol.

The loader measures that area once, at start.  A processor with more registers would write past its end.
Source: sysdeps/x86_64/dl-trampoline.h and sysdeps/x86/cpu-features.c of glibc.
"""

import os
import re
import struct
from typing import Final

from migrated.core.processor import Processor
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.protected_pages import WriteMemory, write_protected

_LOADER: Final = re.compile(r"/ld(-linux-x86-64\.so\.2|-2\.\d+\.so)( \(deleted\))?$")
_RESERVES: Final = re.compile(rb"\x48\x83\xe4\xc0\x48\x2b\x25(....)", re.DOTALL)  # and $-64,%rsp; sub SIZE(%rip),%rsp
_SIZE: Final = struct.Struct("=Q")
_NEVER_SAVED: Final = (9, 18)  # protection keys and AMX tiles
_LEGACY_BYTES, _OTHER_REGISTERS_BYTES, _ALIGNMENT = 576, 256, 64


def save_area_bytes(processor: Processor) -> int:
    """A size that is enough on `processor`, in XSAVE's standard and compacted formats."""
    ends = [offset + size for number, offset, size in processor.xsave if number not in _NEVER_SAVED]
    return -(-(max(ends, default=_LEGACY_BYTES) + _OTHER_REGISTERS_BYTES) // _ALIGNMENT) * _ALIGNMENT


def enlarge_save_area(pid: int, size_bytes: int, write: WriteMemory = write_protected) -> bool:
    """Raise the size in a process that does not run.  False if it has a glibc loader whose code is not understood.

    Raises OSError, ProcessGone.
    """
    loader = [one for one in read_layout(pid) if _LOADER.search(one.name)]
    if not (code := [one for one in loader if one.flags == "r-xp"]):
        return True  # nothing binds symbols lazily
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        variables = {address for one in code for address in _variables(memory.fileno(), one)}
        if not variables or not all(any(one.start <= at < one.end for one in loader) for at in variables):
            return False
        for address in variables:
            (present,) = _SIZE.unpack(os.pread(memory.fileno(), _SIZE.size, address))
            if 0 < present < size_bytes:  # 0: it has not been measured yet
                write(pid, address, _SIZE.pack(size_bytes))
    return True


def _variables(memory: int, code: Mapping) -> list[int]:
    text = os.pread(memory, code.end - code.start, code.start)
    return [code.start + one.end() + int.from_bytes(one[1], "little", signed=True) for one in _RESERVES.finditer(text)]
