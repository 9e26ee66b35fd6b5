"""Finds the places where a process's C library makes the system calls that are hooked.

A site is `mov eax, NUMBER`, up to three instructions that only load other registers, and `syscall`.  A call that is
made in any other way is not found, except for statx(2) through glibc's syscall(2), which is how Node.js makes it.
Source: Intel's Software Developer's Manual, volume 2, chapter 2.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from migrated.core.syscall_rules import ByOption, is_intercepted, verdicts
from migrated.core.syscall_table import TABLE
from migrated.core.x86 import PAGE_BYTES
from migrated.linux.seccomp_notify import STATS, STATX
from migrated.probe.maps import Mapping

Read = Callable[[int, int], bytes]
"""Reads a process's memory: (address, size) -> bytes."""

_STATFS: Final = 137
TRANSLATED: Final = frozenset({*STATS, _STATFS})
"""The calls that translate.c makes in place of the library."""
MAY_BLOCK: Final = frozenset({2, 46, 72, 257, 307})
"""open, sendmsg, fcntl, openat and sendmmsg, for which translate.c can tell whether EINTR is possible at home."""
_LEFT_ALONE: Final = re.compile(
    r"ioctl|connect|sem(timed)?op|msg(snd|rcv)|mq_timed.*|io_.*(getevents|enter)|futex.*|clone3?|exit|.*(tkill|tgkill)"
)
"""Calls that can fail with EINTR at home too, that change or may lack a stack, or by which abort(3) ends a process."""
NEVER_INTERRUPTED: Final = frozenset(
    number
    for number, (name, rule) in TABLE.items()
    if not isinstance(rule, ByOption) and any(map(is_intercepted, verdicts(rule))) and not _LEFT_ALONE.fullmatch(name)
).difference(MAY_BLOCK)
"""The calls that a jail may intercept, and that never fail with EINTR at home."""
_LIBRARY: Final = re.compile(r"/(libc(\.so(\.6)?|-2\.\d+\.so)|ld-musl-x86_64\.so\.1)( \(deleted\))?$")
_LOADER: Final = re.compile(r"/ld(-linux-x86-64\.so\.2|-2\.\d+\.so)( \(deleted\))?$")
_SEARCHED_BYTES: Final = 16 << 20
"""The code of a larger static program is not searched: the process is stopped during the search."""
_REMEMBERED_MAX: Final = 64


def _one_of(values: Iterable[int]) -> bytes:
    return b"[" + b"".join(re.escape(bytes([value])) for value in values) + b"]"


_LOAD: Final = b"|".join(
    (
        rb"[\x40-\x4f]?[\x31\x89]" + _one_of(modrm for modrm in range(0xC0, 0x100) if modrm & 7),  # xor, mov
        rb"[\x48-\x4f]\x63" + _one_of(range(0xC8, 0x100)),  # movsxd
        rb"(?:[\xb9-\xbf]|\x41[\xb8-\xbf]).{4}",  # mov of a constant
    )
)
# After a prefix with REX.B, the opcode B8 loads r8.
_CALL: Final = rb"\xb8(?<![\x41\x49]\xb8)(.[\0\1])\0\0(?:" + _LOAD + rb"){0,3}\x0f\x05"
_CHECK: Final = rb"\x48?\x3d[\0\1]\xf0\xff\xff"  # cmp rax or eax, -4096 or -4095
_SITE: Final = re.compile(b"(%b)(%b|)" % (_CALL, _CHECK), re.DOTALL)
ANY_CALL: Final = bytes.fromhex("4c8b4c24080f05")
"""mov r9, [rsp+8]; syscall: the end of glibc's syscall(2)."""
_BEFORE_ANY_CALL: Final = bytes.fromhex("4889f84889f74889d64889ca4d89c24d89c8")


class Site(NamedTuple):
    """The instructions `call` at `address`, which make system call `number`.

    `check`: the next instruction if it is the usual test for an error, or else empty.
    """

    address: int
    number: int
    call: bytes
    check: bytes


class Excerpt(NamedTuple):
    """A stretch of code, at `offset` in its mapping, with sites in each page.  Their addresses count from its start."""

    offset: int
    text: bytes
    sites: tuple[Site, ...]


_remembered: dict[tuple[str, int], tuple[Excerpt, ...]] = {}
"""What was found before, by the name and size of the mapping."""


def library_code(mappings: list[Mapping]) -> list[Mapping]:
    """The code of the C library and its loader, or of a static program.  Empty while the library is not loaded yet."""
    code = [one for one in mappings if one.flags == "r-xp" and one.is_file]
    libraries = [one for one in code if _LIBRARY.search(one.name)]
    loaders = [one for one in code if _LOADER.search(one.name)]
    if libraries or loaders:
        return libraries and [libraries[-1], *loaders[-1:]]
    # Code that begins at offset 0 shares its mapping with constants, which could look like a site.
    return [one for one in code[:1] if one.offset and one.end - one.start <= _SEARCHED_BYTES]


def find_sites(code: Mapping, read: Read) -> tuple[Excerpt, ...]:
    """The parts of `code` that have sites.  Code that was searched before is only compared.  Raises OSError."""
    key = os.path.basename(code.name), code.end - code.start
    found = _remembered.get(key)
    if found is None or any(read(code.start + one.offset, len(one.text)) != one.text for one in found):
        found = search(read(code.start, code.end - code.start))
        if found and key not in _remembered and len(_remembered) < _REMEMBERED_MAX:
            _remembered[key] = found
    return found


def search(text: bytes) -> tuple[Excerpt, ...]:
    """The parts of the machine code `text` that have sites."""
    groups: list[list[Site]] = []
    found = [Site(one.start(), int.from_bytes(one[2], "little"), one[1], one[3]) for one in _SITE.finditer(text)]
    if (at := text.find(_BEFORE_ANY_CALL + ANY_CALL)) >= 0:
        found.append(Site(at + len(_BEFORE_ANY_CALL), STATX, ANY_CALL, b""))
    for site in sorted(found):
        if site.number in TRANSLATED or site.number in NEVER_INTERRUPTED or (site.number in MAY_BLOCK and site.check):
            if not groups or site.address - groups[-1][-1].address > PAGE_BYTES:
                groups.append([])
            groups[-1].append(site)
    return tuple(_excerpt(text, group) for group in groups)


def _excerpt(text: bytes, sites: list[Site]) -> Excerpt:
    start, last = sites[0].address, sites[-1]
    end = last.address + len(last.call + last.check)
    return Excerpt(start, text[start:end], tuple(one._replace(address=one.address - start) for one in sites))
