"""Keeps a program at home if it could make calls that are neither hooked nor intercepted.

A lookup is examined if it comes through the hooks, or from OWN_CODE.  Linux loads a static PIE among the libraries, so
that needs the hooks.  They do not cover one whose code is not searched, nor one of Go, which bypasses its C library.

Only a shared glibc has hooks before all functions that write or poll.  For other programs, see relay/unhooked_uses.py.
Source: elf(5).
"""

import contextlib
import os
import re
import struct
from collections.abc import Collection
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.core.syscall_rules import is_own_code
from migrated.core.x86 import PAGE_BYTES
from migrated.linux.procfs import fdinfo_lines, read_memory
from migrated.patcher.library import has_shared_glibc, library_code
from migrated.probe.fdinfo import epoll_targets
from migrated.probe.fds import SET, Descriptor
from migrated.probe.maps import Mapping, as_process_gone, read_layout
from migrated.probe.other_holders import descriptor_links
from migrated.probe.status import ProcessStatus, stat_fields
from migrated.probe.tree import Survey
from migrated.resources.interface.check import Check
from omprotocol.reason import Reason

_FILE_HEADER: Final = struct.Struct("=40xQ10xH2xH")  # e_shoff, e_shentsize, e_shstrndx
_SECTION: Final = struct.Struct("=24xQQ")  # sh_offset, sh_size
_NAMES_BYTES_MAX: Final = 1 << 16
_OF_GO: Final = b".go.buildinfo\0"
_NOTE_OF_GO: Final = re.compile(rb"\x04\0\0\0....\x04\0\0\0Go\0\0", re.DOTALL)


class LookupCheck(Check):
    def process_reasons(self, facts: ProcessStatus, descriptors: list[Descriptor]) -> list[Reason]:
        with as_process_gone(facts.pid):
            return [Why.STATIC_PIE()] if has_unseen_lookups(facts.pid) else []

    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        inputs = {entry.key for _, entry in tree[0].relayed if entry.kind != "tty" and entry.access != os.O_WRONLY}
        if not inputs or not any(_is_unhooked(one.facts.pid) for one in tree):
            return []
        for one in tree:  # any process can pass an input on to such a program, which then starts without a recall
            for entry in _polled(one.facts.pid, one.descriptors):
                if entry.key in inputs and entry.access != os.O_WRONLY:
                    return [Why.UNHOOKED_POLL(fd=entry.fd)]
        return []


def _is_unhooked(pid: int) -> bool:
    try:
        return bypasses_hooks(pid, read_layout(pid))
    except ProcessGone, OSError:  # it has ended, or has started another program
        return False


def bypasses_hooks(pid: int, mappings: list[Mapping]) -> bool:
    """Whether a process writes or polls without hooks.  Raises OSError, ProcessGone.

    It reads only memory: the undo log would count an open of the program's file as a use by another process.
    """
    if not has_shared_glibc(mappings):
        return True
    code = stat_fields(pid).startcode
    name = next((one.name for one in mappings if one.start <= code < one.end), None)
    headers = (one.start for one in mappings if one.name == name and not one.offset)
    return any(_NOTE_OF_GO.search(read_memory(pid, start, PAGE_BYTES)) for start in headers)


def has_ordered(pid: int, links: Collection[str]) -> bool:
    """Whether a process has a TCP or UDP socket, or a descriptor with one of these links in /proc."""
    return any(
        link in links or (link.startswith("socket:") and _is_inet(pid, fd)) for fd, link in descriptor_links(pid)
    )


def _is_inet(pid: int, fd: str) -> bool:
    with contextlib.suppress(OSError):  # another thread has closed it
        return os.getxattr(f"/proc/{pid}/fd/{fd}", "system.sockprotoname").startswith((b"TCP", b"UDP"))
    return False


def _polled(pid: int, descriptors: list[Descriptor]) -> list[Descriptor]:
    """The descriptors that are non-blocking, or in an epoll set."""
    watched: set[int] = set()
    for epoll in (entry.fd for entry in descriptors if entry.target == SET):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # closed meanwhile
            watched.update(fd for fd, _, _ in epoll_targets(fdinfo_lines(pid, epoll)))
    return [entry for entry in descriptors if entry.flags & os.O_NONBLOCK or entry.fd in watched]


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
