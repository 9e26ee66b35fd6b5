"""Make a restored session leader acquire its controlling terminal before CRIU forks its children.

Children can only inherit a controlling terminal.  CRIU has no such step, and is itself the leader's tracer.  So the
worker's private copy of setsid(3) is patched to acquire the terminal too; the leader is forked from the worker.  For
other session leaders in the tree the extra ioctl fails harmlessly.
Sources: restore_sid in criu/cr-restore.c; sysdeps/unix/syscall-template.S of the GNU C library; ioctl_tty(2).
"""

import errno
import os
import re
import struct
import termios

from migrated.probe.maps import maps_lines
from migrated.ptrace.protected_pages import write_protected

_SETSID = re.compile(rb"\xb8\x70\0\0\0\x0f\x05\x48\x3d\x01\xf0\xff\xff\x73\x01\xc3\x48\x8b\x0d.{13}\xc3", re.DOTALL)
"""glibc's setsid: the system call, and 17 bytes that set errno, which CRIU does not need."""
_LIBRARY = re.compile(r"/libc[.-]")


def patch_setsid(worker: int, terminal_fd: int) -> None:
    """Patch setsid(3) in the CRIU process `worker` so that it also acquires the terminal `terminal_fd`.

    The worker must have that descriptor open, and be waiting in a notification.  Raises OSError.
    """
    code = [line for line in maps_lines(worker, "/libc") if line.permissions == "r-xp" and _LIBRARY.search(line.name)]
    with open(f"/proc/{worker}/mem", "rb", buffering=0) as memory:
        for start, end in (line.bounds for line in code):
            if found := _SETSID.search(os.pread(memory.fileno(), end - start, start)):
                write_protected(worker, start + found.start(), _code(terminal_fd))
                return
    raise OSError(errno.ENOEXEC, "with this C library its children would lose their terminal")


def _code(terminal_fd: int) -> bytes:
    return b"".join(
        (
            b"\xb8\x70\0\0\0\x0f\x05\x50",  # mov eax, setsid; syscall; push rax
            struct.pack("=BIBI", 0xBF, terminal_fd, 0xBE, termios.TIOCSCTTY),  # mov edi, ...; mov esi, ...
            b"\x31\xd2\xb8\x10\0\0\0\x0f\x05",  # xor edx, edx; mov eax, ioctl; syscall
            b"\x58\xc3",  # pop rax; ret
        )
    )
