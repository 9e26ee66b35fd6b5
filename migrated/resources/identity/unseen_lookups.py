"""Keeps a program at home if it could look for home's processes in /proc without the guest shim noticing.

A lookup is examined if it comes through the hooks, or from OWN_CODE.  Linux loads a static PIE among the libraries, so
that needs the hooks.  They do not cover one whose code is not searched, nor one of Go, which bypasses its C library.
Source: elf(5).
"""

import os
import struct
from typing import Final

from migrated.core.reasons.staying import Why
from migrated.core.syscall_rules import is_own_code
from migrated.patcher.library import library_code
from migrated.probe.fds import Descriptor
from migrated.probe.maps import as_process_gone, read_layout
from migrated.probe.status import ProcessStatus, stat_fields
from migrated.resources.interface.check import Check
from omprotocol.reason import Reason

_FILE_HEADER: Final = struct.Struct("=40xQ10xH2xH")  # e_shoff, e_shentsize, e_shstrndx
_SECTION: Final = struct.Struct("=24xQQ")  # sh_offset, sh_size
_NAMES_BYTES_MAX: Final = 1 << 16
_OF_GO: Final = b".go.buildinfo\0"


class LookupCheck(Check):
    def process_reasons(self, facts: ProcessStatus, descriptors: list[Descriptor]) -> list[Reason]:
        with as_process_gone(facts.pid):
            return [Why.STATIC_PIE()] if has_unseen_lookups(facts.pid) else []


def has_unseen_lookups(pid: int) -> bool:
    """Whether the process runs such a program.  May read the program's file.  Raises OSError, ProcessGone."""
    if is_own_code(stat_fields(pid).startcode):
        return False
    return not library_code(read_layout(pid)) or _OF_GO in _section_names(f"/proc/{pid}/exe")


def _section_names(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        try:
            table, entry_bytes, index = _FILE_HEADER.unpack(file.read(_FILE_HEADER.size))
            start, size = _SECTION.unpack(os.pread(file.fileno(), _SECTION.size, table + index * entry_bytes))
            return os.pread(file.fileno(), min(size, _NAMES_BYTES_MAX), start)
        except struct.error, OverflowError:  # a program needs no sections
            return b""
