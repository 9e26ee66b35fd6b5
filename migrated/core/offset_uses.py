"""The system calls that use the offset of an open file, and the mark of an offset that has stayed at home.  Pure."""

from typing import Final

from migrated.core.syscall_table import numbers_of

OFFSETS_MAX: Final = 128
"""The most descriptors whose offsets a jail's filter watches."""
AT_HOME_FROM: Final = 1 << 61
"""On a host, the open files whose offsets have stayed at home are numbered by offsets from this one on."""
BY_ARGUMENT: Final = {
    0: numbers_of("read write readv writev preadv2 pwritev2 lseek sendfile splice copy_file_range dup dup2 dup3 flock"),
    1: numbers_of("sendfile"),
    2: numbers_of("splice copy_file_range"),
}
"""The position of an argument -> the calls that use the offset of that descriptor.

A duplicate counts, since the filter would not know its number.  So does flock(2), whose lock belongs to the open file.
"""
BY_COMMAND: Final = dict(zip(numbers_of("fcntl ioctl"), [(0, 1030), (0x541B,)], strict=True))
"""The calls that do so for some second arguments: F_DUPFD and F_DUPFD_CLOEXEC; FIONREAD."""
ON_LOGS: Final = numbers_of("lseek pwrite64 pwritev pwritev2")
"""The calls that the file server cannot carry out on a shared log."""
CALLS: Final = frozenset(ON_LOGS).union(BY_COMMAND, *BY_ARGUMENT.values())
