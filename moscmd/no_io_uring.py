"""`mosrun --no-io-uring`: a preloaded library in which io_uring_setup(2) fails, as on a kernel without it.

libuv, the event loop of Node.js and Julia, creates rings that no setting turns off, and uses plain system calls if that
fails.  It has to go through syscall(3), which the library replaces.  A seccomp filter would catch more programs, but a
process that has one cannot migrate, and cannot run setuid programs.

The library is one function, so it is assembled here and needs no compiler.  Sources: elf(5), the x86-64 psABI.
"""

from __future__ import annotations

import errno
import os
import pwd
import struct
from pathlib import Path
from typing import Final

from moscmd.mosrun_options import EXIT_OWN_FAULT
from omprotocol.errors import MosixError

# fmt: off
_SYSCALL: Final = bytes.fromhex(
    "48 89 f8"  #                     mov   rax, rdi          ; long syscall(long number, ...)
    "3d a9 01 00 00"  #               cmp   eax, 425          ; io_uring_setup
    "74 1f"  #                        je    missing
    "48 89 f7 48 89 d6 48 89 ca"  #   mov   rdi, rsi; mov rsi, rdx; mov rdx, rcx
    "4d 89 c2 4d 89 c8"  #            mov   r10, r8; mov r8, r9
    "4c 8b 4c 24 08"  #               mov   r9, [rsp + 8]
    "0f 05"  #                        syscall
    "48 3d 01 f0 ff ff"  #            cmp   rax, -4095
    "73 06"  #                        jae   failed
    "c3"  #                           ret
    "b8 da ff ff ff"  #      missing: mov   eax, -38          ; ENOSYS
    "f7 d8 50"  #             failed: neg   eax; push rax
    "ff 15 09 10 00 00"  #            call  [rip + 0x1009]    ; __errno_location, see `library`
    "59 89 08"  #                     pop   rcx; mov [rax], ecx
    "48 83 c8 ff c3"  #               or    rax, -1; ret
    "cc"  #                           int3                    ; aligns what follows
)
# fmt: on
_PAGE: Final = 0x1000
_PT_LOAD, _PT_DYNAMIC, _PT_GNU_STACK = 1, 2, 0x6474E551
_READ_EXECUTE, _READ_WRITE = 5, 6
_DT_NULL, _DT_HASH, _DT_STRTAB, _DT_SYMTAB, _DT_RELA, _DT_RELASZ, _DT_RELAENT, _DT_STRSZ, _DT_SYMENT = 0, *range(4, 12)
_GLOBAL_FUNCTION, _R_X86_64_GLOB_DAT = 0x12, 6
_HEADER, _SEGMENT = struct.Struct("<16sHHIQQQI6H"), struct.Struct("<II6Q")
_SYMBOL, _RELOCATION = struct.Struct("<IBBHQQ"), struct.Struct("<QIIq")


def library() -> bytes:
    """The shared object.  The file is mapped twice: as code, and one page higher as data.

    The data begins right after `_SYSCALL`, with the slot in which the loader stores the address of __errno_location.
    """
    names = b"\0syscall\0__errno_location\0"
    code_at = _HEADER.size + 4 * _SEGMENT.size
    slot_at = code_at + len(_SYSCALL)
    symbols = [
        bytes(_SYMBOL.size),
        _SYMBOL.pack(names.index(b"syscall"), _GLOBAL_FUNCTION, 0, 1, code_at, len(_SYSCALL)),
        _SYMBOL.pack(names.index(b"__errno_location"), _GLOBAL_FUNCTION, 0, 0, 0, 0),
    ]
    tables = {
        _DT_SYMTAB: b"".join(symbols),
        _DT_RELA: _RELOCATION.pack(_PAGE + slot_at, _R_X86_64_GLOB_DAT, 2, 0),
        _DT_HASH: struct.pack("<6I", 1, len(symbols), 1, 0, 0, 0),  # one bucket, which holds symbol 1
        _DT_STRTAB: names.ljust(32, b"\0"),
    }
    body, tags = _SYSCALL + bytes(8), {}
    for tag, table in tables.items():
        tags[tag] = code_at + len(body)
        body += table
    tags |= {_DT_SYMENT: _SYMBOL.size, _DT_RELASZ: _RELOCATION.size, _DT_RELAENT: _RELOCATION.size}
    tags |= {_DT_STRSZ: len(names), _DT_NULL: 0}
    dynamic = b"".join(struct.pack("<QQ", *entry) for entry in tags.items())
    dynamic_at = code_at + len(body)
    size = dynamic_at + len(dynamic)
    segments = [
        _SEGMENT.pack(_PT_LOAD, _READ_EXECUTE, 0, 0, 0, size, size, _PAGE),
        _SEGMENT.pack(_PT_LOAD, _READ_WRITE, 0, _PAGE, 0, size, size, _PAGE),
        _SEGMENT.pack(_PT_DYNAMIC, _READ_WRITE, dynamic_at, _PAGE + dynamic_at, 0, len(dynamic), len(dynamic), 8),
        _SEGMENT.pack(_PT_GNU_STACK, _READ_WRITE, 0, 0, 0, 0, 0, 16),
    ]
    identity, shared_object, x86_64 = b"\x7fELF\x02\x01\x01", 3, 62
    sizes = _HEADER.size, _SEGMENT.size, len(segments), 0, 0, 0
    header = _HEADER.pack(identity, shared_object, x86_64, 1, 0, _HEADER.size, 0, 0, *sizes)
    return b"".join([header, *segments, body, dynamic])


def preload() -> None:
    """Put the library into the user's cache directory and into LD_PRELOAD.  Raises MosixError."""
    try:
        path = _cache_directory() / "openmosix" / "no-io-uring.so"
        _install(path)
    except OSError as error:
        why = f"--no-io-uring cannot keep its library in {error.filename}: {error.strerror}"
        advice = "The program was not started. Set XDG_CACHE_HOME to another directory of yours."
        raise MosixError("no-library", f"{why}. {advice}", EXIT_OWN_FAULT) from None
    others = os.environ.get("LD_PRELOAD", "")
    if str(path) not in others:
        os.environ["LD_PRELOAD"] = f"{others} {path}".lstrip()  # last: a sanitizer's runtime insists on being first


def _cache_directory() -> Path:
    if os.path.isabs(chosen := os.environ.get("XDG_CACHE_HOME", "")):
        return Path(chosen)
    try:
        return Path(pwd.getpwuid(os.geteuid()).pw_dir, ".cache")  # not $HOME, which sudo may leave as another user's
    except KeyError:
        raise OSError(errno.ENOENT, "you have no account here", "your home directory") from None


def _install(path: Path) -> None:
    """Write the library to `path` unless it is there.  Raises OSError, also if the loader could not use it."""
    directory, content = path.parent, library()
    if set(" :$") & set(str(path)):
        raise OSError(errno.EINVAL, "LD_PRELOAD allows no space, colon or dollar sign in a path", str(directory))
    directory.mkdir(0o755, parents=True, exist_ok=True)
    if directory.stat().st_uid != os.geteuid():
        raise OSError(errno.EPERM, "it belongs to another user", str(directory))
    if os.statvfs(directory).f_flag & os.ST_NOEXEC:
        raise OSError(errno.EPERM, "it is mounted noexec", str(directory))
    if not path.exists() or path.read_bytes() != content:
        beside = path.with_suffix(f".{os.urandom(4).hex()}")  # other jobs may be starting now
        beside.write_bytes(content)
        beside.chmod(0o644)
        beside.replace(path)
