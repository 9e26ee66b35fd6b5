"""Tells which mappings of a process are its C library."""

import re
from collections.abc import Callable, Iterable
from typing import Final

from migrated.core.syscall_rules import is_own_code
from migrated.probe.maps import Mapping, vdso_of

Read = Callable[[int, int], bytes]
"""Reads a process's memory: (address, size) -> bytes."""

_LIBRARY: Final = re.compile(r"/(libc(\.so(\.6)?|-2\.\d+\.so)|ld-musl-x86_64\.so\.1)( \(deleted\))?$")
_MERGED_GLIBC: Final = re.compile(r"/libc\.so\.6( \(deleted\))?$")
"""Since glibc 2.34.  Earlier versions have another file name, and keep the semaphores in libpthread."""
_LOADER: Final = re.compile(r"/ld(-linux-x86-64\.so\.2|-2\.\d+\.so)( \(deleted\))?$")
_SEARCHED_BYTES: Final = 16 << 20
"""The code of a larger static program is not searched: the process is stopped during the search."""


def library_code(mappings: list[Mapping], *, with_constants: bool = False) -> list[Mapping]:
    """The code of the C library and its loader, or of a static program.  Empty while the library is not loaded yet.

    Code that begins at offset 0 shares its mapping with constants, which could look like instructions.  Such a static
    program counts only `with_constants`.
    """
    code = _patchable_code(mappings)
    libraries = [one for one in code if _LIBRARY.search(one.name)]
    loaders = [one for one in code if _LOADER.search(one.name)]
    if libraries or loaders:
        return libraries and [libraries[-1], *loaders[-1:]]
    return [one for one in code[:1] if (one.offset or with_constants) and one.end - one.start <= _SEARCHED_BYTES]


def is_shared_library(code: Mapping) -> bool:
    """Whether this result of `library_code` is a whole C library, and not the part that a static program needs."""
    return bool(_LIBRARY.search(code.name))


def has_shared_glibc(mappings: list[Mapping]) -> bool:
    """Whether the process has that library or is about to load it, and it can be patched."""
    names = (one.name for one in _patchable_code(mappings))
    return any(_LOADER.search(name) or _MERGED_GLIBC.search(name) for name in names)


def library_name(mappings: Iterable[Mapping]) -> str:
    """The path of the process's C library, or of the program if it is static."""
    names = [one.name for one in _code(mappings)]
    return [*names[:1], *filter(_LIBRARY.search, names)][-1] if names else "unknown"


def merged_glibc(mappings: list[Mapping]) -> Mapping | None:
    """The code of the process's C library; None unless it has exactly one, of glibc 2.34 or later."""
    found = [one for one in _patchable_code(mappings) if _MERGED_GLIBC.search(one.name)]
    return found[0] if len(found) == 1 else None


def relocated_constants(mappings: list[Mapping]) -> list[Mapping]:
    """The last read-only mapping (RELRO) of the loader, or of a static program, if there is one.

    Also the loader's writable mappings, of which that is a part until it has relocated the program.
    """
    name = next((one.name for one in library_code(mappings, with_constants=True)[-1:]), "")
    parts = [one for one in mappings if name and one.name == name and one.flags == "r--p"]
    data = [one for one in mappings if one.name == name and one.flags == "rw-p" and _LOADER.search(name)]
    return [one for one in parts if one.end - one.start <= _SEARCHED_BYTES][-1:] + data


def _patchable_code(mappings: list[Mapping]) -> list[Mapping]:
    """None in an emulator, which runs code only from pages that it knows of.

    It has unmapped the vdso, and has put its program's C library, if any, at an address at which Linux loads none.
    """
    code = _code(mappings)
    is_native = vdso_of(mappings) or any(_LIBRARY.search(one.name) and not is_own_code(one.start) for one in code)
    return code if is_native else []


def _code(mappings: Iterable[Mapping]) -> list[Mapping]:
    return [one for one in mappings if one.flags == "r-xp" and one.is_file]
