"""The x86-64 kernel interface: the registers as ptrace reports them, and system call numbers.

Numbers from arch/x86/entry/syscalls/syscall_64.tbl, the register layout from struct user_regs_struct.
"""

import ctypes
from enum import IntEnum

PAGE_BYTES = 4096
# End of the user half of the address space.  [vsyscall] lies beyond it and is not a mapping of the process.
TASK_TOP = 1 << 47
WORD = 0xFFFF_FFFF_FFFF_FFFF
ALL_SIGNALS = WORD
ERESTARTSYS = 512
ERESTARTNOINTR = 513
ERESTART_RESTARTBLOCK = 516
ERESTARTNOHAND = 514
"""Kernel-internal error numbers of a system call that is restarted unless a signal handler runs first."""

_NAMES = [
    "r15",
    "r14",
    "r13",
    "r12",
    "rbp",
    "rbx",
    "r11",
    "r10",
    "r9",
    "r8",
    "rax",
    "rcx",
    "rdx",
    "rsi",
    "rdi",
    "orig_rax",
    "rip",
    "cs",
    "eflags",
    "rsp",
    "ss",
    "fs_base",
    "gs_base",
    "ds",
    "es",
    "fs",
    "gs",
]


class Registers(ctypes.Structure):
    """The general registers of a stopped thread."""

    _fields_ = [(name, ctypes.c_ulong) for name in _NAMES]

    rax: int
    rbx: int
    rbp: int
    rip: int
    rsp: int
    rdi: int
    rsi: int
    rdx: int
    r10: int
    r8: int
    r9: int
    r13: int
    r14: int
    r15: int
    orig_rax: int
    cs: int
    ss: int
    eflags: int
    fs_base: int

    def copy(self) -> Registers:
        """Return an independent copy."""
        return Registers.from_buffer_copy(self)


class Call(IntEnum):
    """Numbers of the system calls that are injected into a process, or recognised in one."""

    READ = 0
    WRITE = 1
    OPEN = 2
    CLOSE = 3
    LSEEK = 8
    MMAP = 9
    MPROTECT = 10
    MUNMAP = 11
    BRK = 12
    RT_SIGACTION = 13
    RT_SIGPROCMASK = 14
    IOCTL = 16
    MREMAP = 25
    MADVISE = 28
    DUP2 = 33
    DUP3 = 292
    GETITIMER = 36
    SETITIMER = 38
    GETPID = 39
    SOCKET = 41
    CONNECT = 42
    SOCKETPAIR = 53
    CLONE = 56
    VFORK = 58
    CLONE3 = 435
    RT_SIGTIMEDWAIT = 128
    CLOSE_RANGE = 436
    EXECVE = 59
    EXECVEAT = 322
    EXIT = 60
    EXIT_GROUP = 231
    WAIT4 = 61
    KILL = 62
    FCNTL = 72
    FLOCK = 73
    CHDIR = 80
    FCHDIR = 81
    UMASK = 95
    GETRUSAGE = 98
    TIMES = 100
    RECVMSG = 47
    GETEUID = 107
    SETPGID = 109
    SETSID = 112
    SETGROUPS = 116
    SETRESUID = 117
    SETRESGID = 119
    SETFSUID = 122
    SETFSGID = 123
    CAPSET = 126
    RT_SIGQUEUEINFO = 129
    SIGALTSTACK = 131
    PERSONALITY = 135
    SETPRIORITY = 141
    SCHED_SETSCHEDULER = 144
    MLOCK = 149
    USERFAULTFD = 323
    MEMBARRIER = 324
    MUNLOCK = 150
    PRCTL = 157
    ARCH_PRCTL = 158
    SET_TID_ADDRESS = 218
    TIMER_CREATE = 222
    TIMER_SETTIME = 223
    TIMER_GETTIME = 224
    TIMER_DELETE = 226
    CLOCK_GETTIME = 228
    UNSHARE = 272
    SET_ROBUST_LIST = 273
    GET_ROBUST_LIST = 274
    EPOLL_CTL = 233
    WAITID = 247
    TIMERFD_SETTIME = 286
    SIGNALFD4 = 289
    RT_TGSIGQUEUEINFO = 297
    PRLIMIT64 = 302
    KCMP = 312
    RSEQ = 334
