"""The ways in which a system call names the memory that it uses.  Pure."""

from collections.abc import Iterable, Sequence
from typing import Final

from migrated.core.page_runs import Run
from migrated.core.syscall_table import numbers_of

RANGES_MAX: Final = 24
"""The most address ranges that a jail's filter can watch: a BPF program has at most 4096 instructions."""
REGISTERS: Final = 6
FEWER_ADDRESSES: Final = {
    0: numbers_of(
        "mmap munmap brk close close_range lseek dup dup2 dup3 flock fsync fdatasync ftruncate getpid getppid gettid "
        "getsid getuid geteuid getgid getegid kill tgkill sched_yield rt_sigreturn restart_syscall fork vfork exit "
        "exit_group"
    ),
    1: numbers_of("mprotect madvise mremap poll pipe2 unlink mkdir access getcwd getrandom times set_robust_list rseq"),
    2: numbers_of(
        "read write pread64 pwrite64 openat stat lstat fstat readlink rename getdents64 epoll_wait clock_gettime "
        "getrusage nanosleep sigaltstack"
    ),
    3: numbers_of("ioctl fcntl newfstatat rt_sigaction rt_sigprocmask sched_getaffinity"),
    4: numbers_of("clock_nanosleep wait4 ppoll epoll_ctl prlimit64"),
    5: numbers_of("futex select sendto statx clone"),
}
"""N -> the frequent calls that use memory only through their first N arguments.

Their other registers hold leftovers, which would cause needless recalls.  For any other call, all registers count.
To unmap memory, or to map something over it, is no use of it.
"""
VECTORED: Final = numbers_of("readv writev preadv pwritev preadv2 pwritev2 vmsplice")
"""The second and third argument are an array of struct iovec and its length."""
WITH_MESSAGE: Final = numbers_of("sendmsg recvmsg")
WITH_MESSAGES: Final = numbers_of("sendmmsg recvmmsg")
WITH_STRINGS: Final = dict(zip(numbers_of("execve execveat"), (1, 2), strict=True))
"""The position of `argv`, which `envp` follows."""
MAY_USE_ALL: Final = numbers_of(
    "process_vm_readv process_vm_writev process_madvise futex_waitv io_setup io_uring_setup"
)
NESTED: Final = (*VECTORED, *WITH_MESSAGE, *WITH_MESSAGES, *WITH_STRINGS, *MAY_USE_ALL)
"""The calls that take further addresses from memory, where a filter cannot see them."""
_COUNTS: Final = {number: count for count, numbers in FEWER_ADDRESSES.items() for number in numbers}


def direct_addresses(number: int, words: Sequence[int]) -> Sequence[int]:
    """The argument registers of a call that may hold an address."""
    return words[: _COUNTS.get(number, REGISTERS)]


def first_within(addresses: Iterable[int], ranges: Sequence[Run]) -> int | None:
    """The first of the addresses that lies in one of the ranges."""
    return next((one for one in addresses if any(0 <= one - start < length for start, length in ranges)), None)
