"""Parses the entry points of a vdso image, and builds the proxy that replaces it under another kernel.  Pure.

The C library looks up the entry points once, at execve(2).  Under a kernel whose vdso has different ones, the old image
stays at its address as ordinary memory, and each entry point jumps to the function of the same name in the real vdso.
The old data pages (vvar) are zeroed, which makes code that is not redirected, such as getrandom's, fall back to the
system call.
Source: vdso(7), elf(5); the mark is struct vdso_mark of CRIU.
"""

import errno
import functools
import struct
from collections.abc import Mapping
from typing import Final

CLOCK_GETTIME: Final = "__vdso_clock_gettime"
CLOCK_GETRES: Final = "__vdso_clock_getres"
CLOCK_GETRES_BY_SYSCALL: Final = bytes.fromhex("b8e50000000f05c3")  # mov eax, 229; syscall; ret
_REDIRECTED: Final = (CLOCK_GETTIME, CLOCK_GETRES, "__vdso_gettimeofday", "__vdso_time", "__vdso_getcpu")

MARK_BYTES: Final = 32
_MARK: Final = struct.Struct("=8sQ8xQ")
_MARK_SIGNATURE: Final = b"CRIUvDSO"

_ELF_64: Final = b"\x7fELF\x02"
_HEADER: Final = struct.Struct("=40xQ12xH")  # e_shoff, e_shnum
_SECTION: Final = struct.Struct("=4xI16xQQI20x")  # sh_type, sh_offset, sh_size, sh_link
_SYMBOL: Final = struct.Struct("=IB3xQ8x")  # st_name, st_info, st_value
_DYNAMIC_SYMBOLS, _GLOBAL_FUNCTION = 11, 0x12
_NAME_BYTES: Final = 256
"""Without a limit, overlapping names could take memory by the square of the image's size."""


@functools.lru_cache(maxsize=8)
def entry_points(image: bytes) -> Mapping[str, int]:
    """The offset of each exported function.  Raises OSError (ENOEXEC) for anything but a 64-bit vdso."""
    try:
        if not image.startswith(_ELF_64):
            raise ValueError("no ELF header")
        table, count = _HEADER.unpack_from(image)
        sections = [_SECTION.unpack_from(image, table + index * _SECTION.size) for index in range(count)]
        ((_, start, size, link),) = (section for section in sections if section[0] == _DYNAMIC_SYMBOLS)
        names = image[sections[link][1] :]
        return {
            names[name : names.index(0, name, name + _NAME_BYTES)].decode(): offset
            for name, info, offset in _SYMBOL.iter_unpack(image[start : start + size])
            if info == _GLOBAL_FUNCTION and offset < len(image)
        }
    except (struct.error, ValueError, IndexError, OverflowError) as error:
        raise OSError(errno.ENOEXEC, f"the vdso cannot be read: {error}") from error


def can_replace(image: bytes, other: bytes) -> bool:
    """Whether a program that has looked up the entry points of `image` finds them all in `other`."""
    return image == other or entry_points(image).items() <= entry_points(other).items()


def proxy_of(image: bytes, real: bytes, real_address: int) -> bytes:
    """A copy of `image` whose entry points jump into the vdso `real`, which is mapped at `real_address`."""
    proxy, targets = bytearray(image), entry_points(real)
    for name, offset in entry_points(image).items():
        if name in _REDIRECTED and name in targets:
            jump = b"\x48\xb8" + struct.pack("=Q", real_address + targets[name]) + b"\xff\xe0"  # mov rax, ...; jmp rax
            proxy[offset : offset + len(jump)] = jump
    return bytes(proxy[: len(image)])


def proxied_addresses(head: bytes) -> tuple[int, int] | None:
    """The addresses of the old vvar and vdso that CRIU has turned into a proxy; None if it has made no proxy.

    `head`: the first MARK_BYTES of the real vdso's mapping, where CRIU leaves its mark.
    """
    signature, vdso, vvar = _MARK.unpack(head)
    return (vvar, vdso) if signature == _MARK_SIGNATURE else None
