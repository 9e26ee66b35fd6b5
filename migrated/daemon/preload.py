"""One-time initialization in the zygote, so that the shims forked from it need not repeat it.

It loads libcriu and what OpenSSL needs for a handshake and a page stream, identifies the processor, compiles the usual
seccomp filter, fills msgspec's type caches, and runs hot code until the interpreter has specialized it.  Shims then
only read these pages and keep sharing them with the zygote.
"""

import asyncio
import contextlib
import os
import sys
import types

import msgspec

from migrated.core.compatibility import PROTOCOL
from migrated.criu import libcriu
from migrated.criu.kdat import ensure_kdat
from migrated.criu.locate import find_criu
from migrated.linux.cpuid import this_processor
from migrated.linux.libc import libc
from migrated.linux.seccomp_notify import filter_program
from migrated.memory.stream import load_algorithms
from migrated.probe.maps import read_layout
from migrated.registry.table import RESOURCES
from migrated.survey.check import survey
from migrated.wire.connection import connected_pair
from migrated.wire.link import Link
from migrated.wire.messages import Hello, LeaseRequest
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.known_programs import profile_of

_MADV_COLLAPSE = 25
_UNUSED_LAZY_IMPORTS = ("site", "concurrent.futures")  # those of these modules would bring multiprocessing
_ROUNDS = 20
"""The interpreter specializes code after it has run eight times."""


def warm_up() -> None:
    """Do the initialization.  Blocks for about 100 ms and changes nothing on the machine except CRIU's cache."""
    with contextlib.suppress(MosixError, OSError):  # without CRIU, the shim that needs it reports the error
        place = find_criu()
        libcriu.load(place.library)
        ensure_kdat(place)
        for resource in RESOURCES:
            resource.preload()
    with contextlib.suppress(OSError):  # the daemon reports that
        this_processor()
    for is_root in (False, True):  # only the end of the filter differs between guests with one thread
        filter_program([os.getpid()], range(0), stats=True, is_root=is_root)
    load_algorithms()
    profile_of("")  # compiles its patterns
    _resolve_annotations(msgspec.Struct)
    for _ in range(_ROUNDS):
        survey(os.getpid())
    asyncio.run(_exercise_link())
    _resolve_lazy_imports()


def use_huge_pages() -> None:
    """Move this process's heap into huge pages, which halves the kernel's work at each fork and each exit.

    A write still copies 4 KB only.  The kernel refuses if it has no huge pages, and then nothing changes.
    """
    for one in read_layout(os.getpid()):
        if one.flags == "rw-p" and one.name in ("", "[heap]"):
            libc.madvise(one.start, one.end - one.start, _MADV_COLLAPSE)


def _resolve_lazy_imports() -> None:
    """Load what the standard library has put off, as for `Path.glob`.  A shim may by then be in a job's file system."""
    seen = set(_UNUSED_LAZY_IMPORTS)
    while names := sys.modules.keys() - seen:
        seen |= names
        for name in names:
            for value in list(getattr(sys.modules[name], "__dict__", {}).values()):
                if type(value) is types.LazyImportType:
                    value.resolve()


def _resolve_annotations(base: type[msgspec.Struct]) -> None:
    """Have msgspec compile the annotations of all loaded subclasses, as it would before it first decodes each."""
    for kind in base.__subclasses__():
        with contextlib.suppress(TypeError, NameError):  # it has a field that msgspec cannot decode
            msgspec.msgpack.Decoder(kind)
        _resolve_annotations(kind)


async def _exercise_link() -> None:
    """Exchange a few messages over a TLS link within this process."""
    hello = Hello("", "", PROTOCOL)
    home, guest = (Link(end, hello) for end in await connected_pair(Identity.create(bytes(32), 1), 1))
    for number in range(_ROUNDS):
        await home.send(LeaseRequest(number=number))
        await guest.send(await guest.receive())
        await home.receive()
    home.close()
    guest.close()
