"""The system calls by which a process can use a descriptor that is not a directory.  Pure.

Calls that cause a restore in place anyway, such as setns(2), are left out.
"""

from typing import Final

from migrated.core.syscall_table import numbers_of

WATCHED_MAX: Final = 256
"""The most descriptors that a jail's filter can watch: a BPF program has at most 4096 instructions."""
BY_ARGUMENT: Final = {
    0: numbers_of(
        "read write pread64 pwrite64 readv writev preadv pwritev preadv2 pwritev2 lseek close dup dup2 dup3 ioctl "
        "fcntl flock fsync fdatasync syncfs sync_file_range ftruncate fallocate fadvise64 readahead cachestat "
        "sendfile splice tee vmsplice copy_file_range fstat newfstatat statx fstatfs faccessat2 fchmod fchmodat2 "
        "fchown fchownat futimesat utimensat linkat name_to_handle_at fsetxattr fgetxattr flistxattr fremovexattr "
        "setxattrat getxattrat listxattrat removexattrat bind listen accept accept4 connect shutdown sendto recvfrom "
        "sendmsg recvmsg sendmmsg recvmmsg getsockname getpeername setsockopt getsockopt epoll_ctl epoll_wait "
        "epoll_pwait epoll_pwait2 timerfd_settime timerfd_gettime inotify_add_watch inotify_rm_watch fanotify_mark "
        "pidfd_send_signal pidfd_getfd process_madvise process_mrelease landlock_add_rule landlock_restrict_self"
    ),
    1: numbers_of("dup2 dup3 sendfile tee pidfd_getfd waitid"),
    2: numbers_of("epoll_ctl splice copy_file_range"),
    4: numbers_of("mmap"),
}
"""The position of an argument -> the calls that have a descriptor there."""
POLLS: Final = numbers_of("poll ppoll")
SELECTS: Final = numbers_of("select pselect6")
CLOSE_RANGE, SENDMSG, SENDMMSG = numbers_of("close_range sendmsg sendmmsg")
CLOSE, DUP2, DUP3 = numbers_of("close dup2 dup3")
EXECS: Final = numbers_of("execve execveat")
MAY_USE_ANY: Final = numbers_of("io_submit io_uring_setup io_uring_enter io_uring_register bpf perf_event_open")
"""These count as a use of every descriptor."""
INDIRECT: Final = (*POLLS, *SELECTS, CLOSE_RANGE, SENDMSG, SENDMMSG, *EXECS, *MAY_USE_ANY)
"""The calls of which a filter cannot tell which descriptors they use."""
