"""Finds the places where a process's C library makes the system calls that are hooked.

A site is `mov eax, NUMBER`, up to three instructions that only prepare its arguments, and `syscall`.  Besides those,
glibc has *common sites*, which make calls of any number: syscall(2), and since 2.41 two for all cancellation points.
Source: Intel's Software Developer's Manual, volume 2, chapter 2.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from migrated.core.syscall_rules import is_intercepted, verdicts
from migrated.core.syscall_table import TABLE
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.jail.standing.syscalls import childless_entry_for
from migrated.linux.seccomp_notify import POLLS, STATS
from migrated.probe.maps import Mapping

Read = Callable[[int, int], bytes]
"""Reads a process's memory: (address, size) -> bytes."""


def _numbers(names: str) -> frozenset[int]:
    return frozenset(number for number, (name, _) in TABLE.items() if re.fullmatch(names, name))


ANY_NUMBER: Final = -1
RT_SIGRETURN: Final = 15
REPLACED: Final = frozenset({*STATS, *_numbers("statfs|rt_sigaction|mmap|f?access(at2?)?|readlink(at)?|chdir")})
"""The calls that translate.c makes in place of the library."""
OPENS: Final = _numbers("open(at)?|execve")
"""The calls whose result translate.c examines, since it may be the jail's."""
MAY_BLOCK: Final = _numbers(
    r"open(at2?)?|creat|ioctl|fcntl|flock|connect|send(to|m?msg)|sem(timed)?op|msg(snd|rcv)|mq_timed.*"
    r"|io_.*(getevents|enter)|futex_wait|syslog|request_key|execve"
)
"""The calls that can fail with EINTR at home too.  translate.c decides whether to repeat them."""
_NEED_LIBRARY_FRAME: Final = _numbers("tg?kill")
"""abort(3) ends a process with these, and its backtrace must begin in the library."""
_CHANGE_STACK: Final = _numbers("clone|v?fork|exit")
HOOKED: Final = (
    REPLACED
    | OPENS
    | frozenset(
        number
        for number, (_, rule) in TABLE.items()
        if any(map(is_intercepted, verdicts(rule) | verdicts(childless_entry_for(number)[1])))
    ).difference(POLLS, _numbers("set_tid_address|exit"))
)
"""The calls that a jail may intercept, except those that their callers repeat, or make before they have a handler."""
HOOKED_AT_COMMON_SITES: Final = HOOKED - _NEED_LIBRARY_FRAME - _CHANGE_STACK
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
        rb"[\x40-\x4f]?[\x8b\x8d]" + _one_of(range(0x4C, 0x80, 8)) + rb"\x24.",  # mov, lea from the stack
        rb"\x48\x8d\x93.{4}",  # lea rdx, [rbx+...]
        rb"\x49\x39\xf0\x49\x0f\x46\xf0",  # rsi = min(rsi, r8)
        rb"\xc7\x44\x24.{5}",  # a constant to the stack
    )
)
# After a prefix with REX.B, the opcode B8 loads r8.
_CALL: Final = rb"\xb8(?<![\x41\x49]\xb8)(.[\0\1])\0\0(?:" + _LOAD + rb"){0,3}\x0f\x05"
_CHECK: Final = rb"\x48?\x3d[\0\1]\xf0\xff\xff"  # cmp rax or eax, -4096 or -4095
_SITE: Final = re.compile(b"(%b)(%b|)" % (_CALL, _CHECK), re.DOTALL)
_SYSCALL_FUNCTION: Final = re.compile(
    rb"\x48\x89\xf8\x48\x89\xf7\x48\x89\xd6\x48\x89\xca\x4d\x89\xc2\x4d\x89\xc8"
    rb"(\x4c\x8b\x4c\x24\x08\x0f\x05)"  # mov r9, [rsp+8]; syscall
)
_RESTORER: Final = bytes.fromhex("48c7c00f0000000f05")  # mov rax, RT_SIGRETURN; syscall
"""glibc's __restore_rt, to which signal handlers return.  It comes just before the function with rt_sigaction(2).

musl's must not be patched: it has no unwind table, so unwinders recognise it by these bytes.
"""
_SIGACTION_BYTES: Final = 512
_CANCELLABLE_CALL: Final = bytes.fromhex("4c8b4c24104c895c24080f05c3")
"""The end of __syscall_cancel_arch, which glibc has since 2.41."""
_CANCELLATION_POINT: Final = re.compile(
    rb"\x48\x8b\x74\x24\x20.{9}\xe8.{4}"  # mov rsi, [rsp+32], the number; call __syscall_cancel_arch
    rb"(\x8b\x93.{4})\x59\x5e\x48\x83\xf8\xfc.{4,20}?"  # mov edx, [rbx+...]; pop rcx; pop rsi; cmp rax, -EINTR
    rb"(\x48\x8b\x44\x24\x10\x0f\x05)",  # if the thread cannot be cancelled: mov rax, [rsp+16]; syscall
    re.DOTALL,
)
"""glibc's __internal_syscall_cancel, the caller of that function."""


class Site(NamedTuple):
    """The instructions `call` at `address`, which make system call `number`.

    `check`: the next instruction if it is the usual test for an error, or else empty.  The site behind glibc's
    __syscall_cancel_arch has no `call`, and its `check` is the first instruction there.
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
    for site in sorted(_sites(text)):
        if not groups or site.address - groups[-1][-1].address > PAGE_BYTES:
            groups.append([])
        groups[-1].append(site)
    return tuple(_excerpt(text, group) for group in groups)


def covers_library(excerpts: Iterable[Excerpt]) -> bool:
    """Whether hooks at these sites of a C library keep its calls from failing with an EINTR that home cannot give."""
    return any(site.number == Call.RT_SIGACTION for excerpt in excerpts for site in excerpt.sites)


def _sites(text: bytes) -> Iterator[Site]:
    """rt_sigaction(2) is among them only in a glibc that is understood.  From any other library it is intercepted."""
    if found := _SYSCALL_FUNCTION.search(text):
        yield Site(found.start(1), ANY_NUMBER, found[1], b"")
    is_understood = _CANCELLABLE_CALL not in text
    if not is_understood and (found := _CANCELLATION_POINT.search(text)):
        is_understood = True
        yield Site(found.start(1), ANY_NUMBER, b"", found[1])
        yield Site(found.start(2), ANY_NUMBER, found[2], b"")
    for found in _SITE.finditer(text):
        site = Site(found.start(), int.from_bytes(found[2], "little"), found[1], found[3])
        if site.number == Call.RT_SIGACTION:
            if site.check and is_understood:  # musl tests its results in another way
                yield site
                if (at := text.rfind(_RESTORER, max(0, site.address - _SIGACTION_BYTES), site.address)) >= 0:
                    yield Site(at, RT_SIGRETURN, _RESTORER, b"")
        elif site.number in HOOKED and (site.check or site.number not in _NEED_LIBRARY_FRAME):
            yield site


def _excerpt(text: bytes, sites: list[Site]) -> Excerpt:
    start, last = sites[0].address, sites[-1]
    end = last.address + len(last.call + last.check)
    return Excerpt(start, text[start:end], tuple(one._replace(address=one.address - start) for one in sites))
