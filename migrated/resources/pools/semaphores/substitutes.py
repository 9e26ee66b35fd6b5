"""Substitutes: the pages that lie, on a host, where the process has a semaphore of home mapped.

A substitute holds no value, only the semaphore's number and a mark by which forward.c recognises it.  It is shared
anonymous memory, so that the guest shim can wake the threads that sleep on it, and so that forked children and later
moves take it along.  The process can overwrite it, and reaches only its own semaphores with any number.
"""

import contextlib
import functools
import mmap
import os
import secrets
import struct
from collections.abc import Mapping
from typing import Final

from migrated.core.syscall_rules import SCRATCH_MARK
from migrated.core.x86 import PAGE_BYTES, WORD, Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import read_memory
from migrated.probe.maps import read_layout
from migrated.ptrace.tracee import Tracee, raw_syscall
from migrated.resources.pools.semaphores import futex
from omprotocol import linux_calls

_HEAD: Final = bytes(8) + b"omES" + b"a semaphore at home\0"
"""The size of a sem_t.  The mark is where a real one has its flags."""
_LAYOUT: Final = struct.Struct(f"={len(_HEAD)}sII")
"""The head, `wakes` of forward.c, and the number.  The page of a real semaphore has zeros after the sem_t."""
_MAP_FIXED: Final = 0x10


def map_substitutes(main: Tracee, numbers: Mapping[int, int]) -> None:
    """Map a substitute at each address in `numbers`, in a ptrace-stopped process.  Raises OSError, ProcessGone."""
    main.prepare()
    try:
        for address, number in numbers.items():
            map_at(main, address, mmap.MAP_ANONYMOUS, WORD)
            main.write(address, _LAYOUT.pack(_HEAD, _new_wakes(), number))
    finally:
        main.put_back()


def new_substitute(thread: Tracee, number: int) -> int:
    """Have a prepared thread map a substitute anywhere, and return its address.  Raises OSError, ProcessGone."""
    kind = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS
    address = thread.call(Call.MMAP, 0, PAGE_BYTES, *kind, SCRATCH_MARK, 0)
    thread.write(address, _LAYOUT.pack(_HEAD, _new_wakes(), number))
    return address


def map_at(main: Tracee, address: int, flags: int, fd: int) -> None:
    """Have a prepared thread replace the page at `address` by a shared mapping of its descriptor `fd`."""
    protection = mmap.PROT_READ | mmap.PROT_WRITE
    main.call(Call.MMAP, address, PAGE_BYTES, protection, mmap.MAP_SHARED | _MAP_FIXED | flags, fd, 0)


def substitutes_of(pid: int) -> dict[int, int]:
    """The number of each substitute of a process, by address.  Raises ProcessGone."""
    pages = (one.start for one in read_layout(pid) if one.is_shared_anonymous and one.end - one.start == PAGE_BYTES)
    return {address: number for address in pages if (number := number_at(pid, address)) is not None}


def number_at(tid: int, address: int) -> int | None:
    """The number in the substitute at `address`; None if there is none, or the thread has ended."""
    with contextlib.suppress(OSError, OverflowError, struct.error):
        head, _, number = _LAYOUT.unpack(read_memory(tid, address, _LAYOUT.size))
        return int(number) if head == _HEAD else None
    return None


def wake_sleepers(tid: int, address: int) -> None:
    """Make the threads that sleep on a substitute, or are about to, repeat their requests.  Raises OSError."""
    if number_at(tid, address) is None:
        return
    with contextlib.ExitStack() as held, contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        page = os.open(f"/proc/{tid}/map_files/{address:x}-{address + PAGE_BYTES:x}", os.O_PATH)
        held.callback(os.close, page)
        if stat_cached(f"/proc/self/fd/{page}").st_dev != _anonymous_device():
            return
        memory = held.enter_context(open(f"/proc/{tid}/mem", "r+b", buffering=0))
        os.pwrite(memory.fileno(), struct.pack("=I", _new_wakes()), address + len(_HEAD))
        file = held.enter_context(open(f"/proc/self/fd/{page}", "rb", buffering=0))
        ours = raw_syscall(Call.MMAP, 0, PAGE_BYTES, mmap.PROT_READ, mmap.MAP_SHARED, file.fileno(), 0)
        held.callback(raw_syscall, Call.MUNMAP, ours, PAGE_BYTES)
        futex.wake(ours + len(_HEAD), futex.EVERYBODY)


def _new_wakes() -> int:
    """Never zero, and random, since a thread may compare it with a value that it read on an earlier host."""
    return secrets.randbits(32) | 1


@functools.cache
def _anonymous_device() -> int:
    fd = linux_calls.memfd_create("device")
    try:
        return os.fstat(fd).st_dev
    finally:
        os.close(fd)
