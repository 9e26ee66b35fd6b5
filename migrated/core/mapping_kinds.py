"""The closed list of the mappings that can move: by name, by VmFlags and by protection key.  Pure.

Whatever is not listed as movable is refused, so a feature of a later kernel cannot be lost silently.
Source: proc_pid_smaps(5), and show_smap_vma_flags in Linux's fs/proc/task_mmu.c.
"""

from collections.abc import Iterable
from typing import Final

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.staying import Why
from omprotocol.reason import NO_REASON, Reason

AIO_RING, IO_URING = "/[aio] (deleted)", "anon_inode:[io_uring]"
WRITE_PROTECTED: Final = "uw"
"""The flag of a range whose writes a userfaultfd tracks, be it the program's or that of a pre-copy."""

_ANONYMOUS: Final = frozenset({"", "[heap]", "[stack]"})
_SHARED_MEMORY: Final = ("/memfd:", "/SYSV")
_HUGE_PAGES: Final = Why.HUGE_PAGES()
_USERFAULTFD: Final = Why.USERFAULTFD()
_REFUSED_NAMES: Final = {
    AIO_RING: Why.LINUX_AIO(),
    IO_URING: Why.IO_URING_MAPPED(),
    "/secretmem (deleted)": Why.SECRET_MEMORY(),
    "/anon_hugepage (deleted)": _HUGE_PAGES,
}
_MOVABLE_FLAGS: Final = frozenset(
    (
        *("rd", "wr", "ex", "sh", "mr", "mw", "me", "ms", "gd", "nr", "dp"),  # from mmap(2) and mprotect(2)
        *("sr", "rr", "dc", "wf", "dd", "hg", "nh", "mg", "gu"),  # from madvise(2)
        "lo",  # from mlock(2)
        *("ac", "sd"),  # the kernel's bookkeeping: accounted, soft-dirty
    )
)
_REFUSED_FLAGS: Final = {
    "ht": _HUGE_PAGES,
    "ss": Why.SHADOW_STACK(),
    "sl": Why.SEALED_MEMORY(),
    "lf": Why.LOCKED_ON_FAULT(),
    "sf": Why.PERSISTENT_MEMORY(),
    **dict.fromkeys(("um", "ui", WRITE_PROTECTED), _USERFAULTFD),
    **dict.fromkeys(("io", "pf", "mm"), Why.MAPPED_DEVICE()),
}


def name_reason(name: str, *, is_mounted: bool) -> Reason:
    """Why a mapping with this name in /proc/PID/maps cannot move; empty if it can.  Not for the kernel's own.

    `is_mounted`: whether its file system is.  That matters only if `may_be_pseudo_file`.
    """
    if name in _REFUSED_NAMES:
        return _REFUSED_NAMES[name]
    is_file = name.startswith("/") and (is_mounted or not may_be_pseudo_file(name))
    if is_file or name in _ANONYMOUS or name.startswith("[anon:"):
        return NO_REASON
    return Why.UNKNOWN_MAPPING(name=name.removesuffix(DELETED))


def may_be_pseudo_file(name: str) -> bool:
    """Whether this may be an object of the kernel, which is shown like a deleted file of the root directory."""
    looks_so = name.rfind("/") == 0 and (name.endswith(DELETED) or ":" in name)
    return looks_so and not name.startswith(_SHARED_MEMORY)


def flag_reason(flags: Iterable[str], protection_key: int) -> Reason:
    """Why a mapping with these VmFlags cannot move; empty if it can.  Not for the kernel's own."""
    present = set(flags)
    if others := present - _MOVABLE_FLAGS:
        known = (reason for flag, reason in _REFUSED_FLAGS.items() if flag in others)
        return next(known, Why.UNKNOWN_MAPPING_FLAG(flag=min(others)))
    # The kernel implements execute-only memory by a key of its own, on every node.
    if protection_key and present & {"rd", "wr", "ex"} != {"ex"}:
        return Why.PROTECTION_KEYS()
    return NO_REASON
