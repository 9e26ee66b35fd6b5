"""The names, for messages, of the options of system calls that keep a process at home.  Pure.

From prctl.h, fcntl.h, mman-common.h and personality.h in include/uapi/linux/ and asm-generic/, and asm/prctl.h.
"""

from collections.abc import Sequence
from typing import Final

from migrated.core.syscall_rules import INT


def _names(prefix: str, entries: str) -> dict[int, str]:
    return {int(number, 0): prefix + name for name, number in (entry.split("=") for entry in entries.split())}


_PRCTL: Final = """SET_TIMING=14 SET_TSC=26 TASK_PERF_EVENTS_DISABLE=31 TASK_PERF_EVENTS_ENABLE=32 MCE_KILL=33 SET_MM=35
    SET_SPECULATION_CTRL=53 SET_IO_FLUSHER=57 GET_IO_FLUSHER=58 SET_SYSCALL_USER_DISPATCH=59 SCHED_CORE=62 SET_MDWE=65
    SET_MEMORY_MERGE=67 TIMER_CREATE_RESTORE_IDS=77 SET_PTRACER=0x59616D61"""
_ARCH_PRCTL: Final = """SET_CPUID=0x1012 REQ_XCOMP_GUEST_PERM=0x1025 MAP_VDSO_X32=0x2001 MAP_VDSO_32=0x2002
    MAP_VDSO_64=0x2003 ENABLE_TAGGED_ADDR=0x4002 FORCE_TAGGED_SVA=0x4004 SHSTK_DISABLE=0x5002 SHSTK_LOCK=0x5003
    SHSTK_UNLOCK=0x5004"""
_FCNTL: Final = """GETOWNER_UIDS=17 GETLEASE=1025 DUPFD_QUERY=1027 CREATED_QUERY=1028 GET_FILE_RW_HINT=1037
    SET_FILE_RW_HINT=1038"""
_OPTIONS: Final = {
    "prctl": (0, _names("PR_", _PRCTL)),
    "arch_prctl": (0, _names("ARCH_", _ARCH_PRCTL)),
    "fcntl": (1, _names("F_", _FCNTL)),
    "madvise": (2, _names("MADV_", "HWPOISON=100 SOFT_OFFLINE=101")),
}
"""By call: the argument that is its option, and the names of those that cause a recall without a text of their own."""
_PERSONALITY_FLAGS: Final = _names(
    "",
    """UNAME26=0x20000 ADDR_NO_RANDOMIZE=0x40000 FDPIC_FUNCPTRS=0x80000 MMAP_PAGE_ZERO=0x100000
    ADDR_COMPAT_LAYOUT=0x200000 READ_IMPLIES_EXEC=0x400000 ADDR_LIMIT_32BIT=0x800000 SHORT_INODE=0x1000000
    WHOLE_SECONDS=0x2000000 STICKY_TIMEOUTS=0x4000000 ADDR_LIMIT_3GB=0x8000000""",
)
_PER_MASK, _PER_LINUX32 = 0xFF, 8


def call_option_name(call: str, words: Sequence[int]) -> str:
    """The name or a description of the option among the argument registers `words`; empty for any other call."""
    if call not in _OPTIONS:
        return ""
    argument, names = _OPTIONS[call]
    return names.get(number := words[argument] & INT, f"an option that openMosix does not know (number {number})")


def personality_name(personality: int) -> str:
    """The names of the kind and the flags in a value of personality(2)."""
    names = [name for flag, name in _PERSONALITY_FLAGS.items() if personality & flag]
    if personality & _PER_MASK == _PER_LINUX32:
        names.insert(0, "PER_LINUX32")
    return " | ".join(names) or "of another system than Linux"
