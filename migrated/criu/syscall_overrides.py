"""Answer some of CRIU's system calls in place of the kernel, through seccomp user notification.

* prlimit(2): root without CAP_SYS_RESOURCE may query only processes whose ids all equal its own.  The answer comes from
  /proc/PID/limits, which any user can read.
* ptrace(2): under a filter itself, CRIU may neither suspend nor read the filters of other processes.  For the jail's
  filter, which every guest has, it need not: that does not hinder a dump, and no image may hold it (images/seccomp.py).
  So suspending appears to succeed, and reading finds no filter.  A process with filters of its own is dumped under its
  own ids, without any of these overrides.
* ioctl(2) PAGEMAP_SCAN: in ranges whose pages openMosix sends itself, CRIU finds none.  It would otherwise pin each of
  them in a pipe, which takes 0.1 s per GiB.
* getdents64(2): descriptors that stay at home are missing from /proc/PID/fd, so CRIU does not touch them.
* openat(2): in the same way, mappings that stay at home are missing from /proc/PID/smaps.  A reserved range
  (probe/reserved_memory.py) has only its first page there.
* linkat(2): CRIU gives an open file that has lost its name a new link in the user's directory, and removes that link
  again if the process is left running.  No restore can use it (images/hard_links.py), so the call only appears to
  succeed.  Otherwise the directory's times would change, and inotify would report the link.
* getsockopt(2) TCP_INFO, poll(2): CRIU refuses a TCP socket of another network namespace unless that is closed.  A
  restore in place makes such sockets.  They appear to be closed, and get their states back in the images
  (images/tcp.py).
* exit_group(2) with an error: CRIU's sockets and pipes are first duplicated (aborted_dump.py).
* That call and PTRACE_DETACH: the first of them waits for a callback, while CRIU still traces every thread.

All other calls proceed.  Sources: seccomp_unotify(2), linux/seccomp.h, CRIU's compel/src/lib/infect.c, criu/seccomp.c,
criu/sk-inet.c and criu/files-reg.c.
"""

import contextlib
import ctypes
import errno
import fcntl
import functools
import os
import select
import socket
import struct
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.page_runs import Run, without
from migrated.core.x86 import PAGE_BYTES
from migrated.criu.aborted_dump import channels_kept_open
from migrated.linux.disks.file_systems import file_system_of
from migrated.linux.kernel_features import PAGEMAP_SCAN
from migrated.linux.libc import libc
from migrated.linux.poll import readable
from migrated.linux.procfs import read_memory, read_path_argument, status_fields
from migrated.linux.seccomp_notify import FILTERS_OF_A_JAIL, InterceptedCall, answer_with_descriptor
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.maps import SMAPS, smaps_entries
from migrated.probe.sockets.state import CLOSED, copy_socket, is_of_other_namespace, is_tcp_or_udp
from migrated.ptrace.fd_state import read_limits
from omprotocol import linux_calls

_SYS_SECCOMP, _SYS_PRLIMIT64, _SYS_PTRACE, _SYS_EXIT_GROUP, _SYS_IOCTL = 317, 302, 101, 231, 16
_DETACH, _SET_OPTIONS, _GET_FILTER, _SUSPEND_SECCOMP = 17, 0x4200, 0x420C, 1 << 21
_FIRST_AT, _SECOND_AT, _THIRD_AT, _OPTIONS_AT = 16, 24, 32, 40
_SYS_GETSOCKOPT, _SYS_POLL, _POLL_FD = 55, 7, struct.Struct("ihh")
_SCAN_RANGE, _SCAN_RANGE_AT = struct.Struct("QQ"), 16  # in struct pm_scan_arg; walk_end follows
_Ranges = Mapping[int, Sequence[Run]]
_BeforeRelease = Callable[[], list[int]]
_Numbers = Mapping[int, Collection[int]]
_SYS_OPENAT, _SYS_LINKAT, _AT_FDCWD = 257, 265, 0xFFFF_FF9C
_SYS_GETDENTS64, _DIRENT = 217, struct.Struct("=16xHx")  # d_reclen of struct linux_dirent64; the name follows

_SET_MODE_FILTER, _NEW_LISTENER = 1, 8
_LOAD, _JUMP_IF_EQUAL, _JUMP_IF_SET, _RETURN = 0x20, 0x15, 0x45, 0x06
_USER_NOTIF, _ALLOW = 0x7FC00000, 0x7FFF0000
_RECEIVE, _SEND = 0xC0502100, 0xC0182101
_NOTIFICATION = struct.Struct("QIIiIQ6Q")
_ANSWER = struct.Struct("QqiI")
_Answer = tuple[int, int, int]  # result, error, flags
_CONTINUE: _Answer = (0, 0, 1)


class _Omissions(NamedTuple):
    unscanned: _Ranges
    hidden: _Numbers
    unmapped: _Numbers
    shortened: _Numbers


@contextlib.contextmanager
def overridden_syscalls(
    unscanned: _Ranges | None = None,
    hidden: _Numbers | None = None,
    unmapped: _Numbers | None = None,
    shortened: _Numbers | None = None,
    *,
    skips_links: bool = False,
    before_release: _BeforeRelease = list,
) -> Iterator[None]:
    """Intercept some system calls of the processes started in this block, and answer them in a thread.

    Those processes must exit before the block ends.
    `unscanned`: by PID, the ranges in which CRIU finds no pages.
    `hidden`: by PID, the descriptors that it does not find.  `unmapped`: the same for mappings, by their starts.
    `shortened`: the mappings of which it finds only the first page.
    `skips_links`: it makes no hard links.  `before_release` is called once, before it lets go of the first thread,
    and returns the processes that it has stopped.
    The calling thread keeps the filter afterwards.  Raises OSError.
    """
    reader, writer = os.pipe()
    server = threading.Thread(
        target=_serve,
        args=(reader, _Omissions(unscanned or {}, hidden or {}, unmapped or {}, shortened or {}), before_release),
        name="CRIU's questions",
    )
    server.start()  # before the filter, which it would inherit
    try:
        wanted = {_SYS_GETDENTS64: bool(hidden)}
        wanted[_SYS_LINKAT] = skips_links
        calls = [call for call in wanted if wanted[call]]
        program = _filter(calls, scans=bool(unscanned), opens=bool(unmapped or shortened))
        os.write(writer, struct.pack("i", _listener(program)))
        yield
    finally:
        os.close(writer)
        server.join()
        os.close(reader)


def _listener(instructions: list[tuple[int, int, int, int]]) -> int:
    code = b"".join(struct.pack("HBBI", *instruction) for instruction in instructions)
    held = ctypes.create_string_buffer(code, len(code))
    program = struct.pack("H6xQ", len(code) // 8, ctypes.addressof(held))
    listener = libc.syscall(_SYS_SECCOMP, _SET_MODE_FILTER, _NEW_LISTENER, program)
    if listener < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"a filter for CRIU's questions: {os.strerror(number)}")
    return int(listener)


def restricted_ids(pids: Iterable[int]) -> tuple[int, int] | None:
    """The real user and group id of the first of these processes that has a seccomp filter of its own, if any."""
    for pid in pids:
        for status in _thread_statuses(pid):
            if int(status.get("Seccomp_filters", "0")) > FILTERS_OF_A_JAIL:
                return int(status["Uid"].split()[0]), int(status["Gid"].split()[0])
    return None


def _thread_statuses(pid: int) -> Iterator[dict[str, str]]:
    with contextlib.suppress(OSError):  # the process has exited
        for tid in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError):  # the thread has exited
                yield status_fields(f"{pid}/task/{tid}")


def _filter(calls: Sequence[int], *, scans: bool, opens: bool) -> list[tuple[int, int, int, int]]:
    """The BPF program as (opcode, jump if true, jump if false, operand).

    `calls`: also intercept these system calls.  `scans`, `opens`: the same for PAGEMAP_SCAN and a relative openat.
    """
    to_end = len(calls) + 12
    scan = [
        (_LOAD, 0, 0, 0),
        (_JUMP_IF_EQUAL, 0, 3, _SYS_IOCTL),
        (_LOAD, 0, 0, _SECOND_AT),
        (_JUMP_IF_EQUAL, 0, 1, PAGEMAP_SCAN),
        (_RETURN, 0, 0, _USER_NOTIF),
    ]
    relative_open = [
        (_LOAD, 0, 0, 0),
        (_JUMP_IF_EQUAL, 0, 3, _SYS_OPENAT),
        (_LOAD, 0, 0, _FIRST_AT),
        (_JUMP_IF_EQUAL, 1, 0, _AT_FDCWD),  # as in posix_spawn, which holds the GIL
        (_RETURN, 0, 0, _USER_NOTIF),
    ]
    detach = [
        (_LOAD, 0, 0, 0),
        (_JUMP_IF_EQUAL, 0, 3, _SYS_PTRACE),
        (_LOAD, 0, 0, _FIRST_AT),
        (_JUMP_IF_EQUAL, 0, 1, _DETACH),
        (_RETURN, 0, 0, _USER_NOTIF),
    ]
    return [
        *detach,
        *_notify_if(_SYS_GETSOCKOPT, socket.IPPROTO_TCP, socket.TCP_INFO),
        *_notify_if(_SYS_POLL, 1, 0),  # one descriptor, and no wait
        *(scan if scans else ()),
        *(relative_open if opens else ()),
        (_LOAD, 0, 0, 0),  # the number of the call
        *((_JUMP_IF_EQUAL, to_end - at, 0, call) for at, call in enumerate(calls)),
        (_JUMP_IF_EQUAL, 0, 2, _SYS_EXIT_GROUP),
        (_LOAD, 0, 0, _FIRST_AT),
        (_JUMP_IF_EQUAL, 9, 10, 0),
        (_JUMP_IF_EQUAL, 0, 2, _SYS_PRLIMIT64),
        (_LOAD, 0, 0, _FIRST_AT),
        (_JUMP_IF_EQUAL, 6, 7, 0),  # allow the caller's own limits: posix_spawn reads them while it holds the GIL
        (_JUMP_IF_EQUAL, 0, 5, _SYS_PTRACE),
        (_LOAD, 0, 0, _FIRST_AT),
        (_JUMP_IF_EQUAL, 4, 0, _GET_FILTER),
        (_JUMP_IF_EQUAL, 0, 2, _SET_OPTIONS),
        (_LOAD, 0, 0, _OPTIONS_AT),
        (_JUMP_IF_SET, 1, 0, _SUSPEND_SECCOMP),
        (_RETURN, 0, 0, _ALLOW),
        (_RETURN, 0, 0, _USER_NOTIF),
    ]


def _notify_if(call: int, second: int, third: int) -> list[tuple[int, int, int, int]]:
    """The instructions that intercept a call if it has these arguments."""
    return [
        (_LOAD, 0, 0, 0),
        (_JUMP_IF_EQUAL, 0, 5, call),
        (_LOAD, 0, 0, _SECOND_AT),
        (_JUMP_IF_EQUAL, 0, 3, second),
        (_LOAD, 0, 0, _THIRD_AT),
        (_JUMP_IF_EQUAL, 0, 1, third),
        (_RETURN, 0, 0, _USER_NOTIF),
    ]


def _serve(control_fd: int, omissions: _Omissions, before_release: _BeforeRelease) -> None:
    if not (message := os.read(control_fd, 4)):
        return  # there is no filter
    (listener,) = struct.unpack("i", message)
    try:
        _answer_all(listener, control_fd, omissions, before_release)
    finally:
        os.close(listener)  # a later call then fails instead of blocking for ever


def _answer_all(listener: int, control_fd: int, omissions: _Omissions, before_release: _BeforeRelease) -> None:
    limits_of = functools.cache(read_limits)  # CRIU queries the limits one by one
    has_detached = False
    while control_fd not in readable([control_fd, listener]):
        notification = bytearray(_NOTIFICATION.size)
        with contextlib.suppress(FileNotFoundError), contextlib.ExitStack() as after:  # the caller may have exited
            fcntl.ioctl(listener, _RECEIVE, notification)
            identifier, caller, _, call, _, _, *arguments = _NOTIFICATION.unpack(notification)
            if (call, arguments[0]) == (_SYS_PTRACE, _DETACH):
                if not has_detached:
                    before_release()
                answer, has_detached = _CONTINUE, True
            elif call == _SYS_PTRACE:
                answer = (0, -errno.ENOENT if arguments[0] == _GET_FILTER else 0, 0)
            elif call == _SYS_EXIT_GROUP:
                after.enter_context(channels_kept_open(caller, () if has_detached else before_release()))
                answer = _CONTINUE
            elif call == _SYS_IOCTL:
                answer = _answer_scan(caller, arguments, omissions.unscanned)
            elif call == _SYS_GETDENTS64:
                answer = _answer_listing(caller, arguments, omissions.hidden)
            elif call == _SYS_OPENAT:
                opening = InterceptedCall(identifier, caller, call, tuple(arguments), 0)
                if _open_without_mappings(listener, opening, omissions):
                    continue
                answer = _CONTINUE
            elif call == _SYS_GETSOCKOPT:
                answer = _answer_tcp_info(caller, arguments)
            elif call == _SYS_POLL:
                answer = _answer_poll(caller, arguments)
            elif call == _SYS_LINKAT:
                answer = _answer_link(caller, arguments)
            else:
                answer = _answer_prlimit(caller, arguments, limits_of)
            fcntl.ioctl(listener, _SEND, _ANSWER.pack(identifier, *answer))


def _answer_prlimit(
    caller: int, arguments: list[int], limits_of: Callable[[int], Mapping[int, tuple[int, int]]]
) -> _Answer:
    pid, limit, new, old = arguments[:4]
    if old and not new:
        with contextlib.suppress(ProcessGone, KeyError, OSError):  # then the kernel reports the error
            _write(caller, old, struct.pack("QQ", *limits_of(pid)[limit]))
            return 0, 0, 0
    return _CONTINUE


def _answer_link(caller: int, arguments: list[int]) -> _Answer:
    """The kernel answers if a file has that name, since CRIU would remove it after a success."""
    fd, _, directory, name_at = arguments[:4]
    with contextlib.suppress(OSError), contextlib.ExitStack() as held:  # then the kernel reports the error
        held.callback(os.close, file := os.open(f"/proc/{caller}/fd/{fd}", os.O_PATH))
        name = b"/proc/%d/fd/%d/%s" % (caller, directory, read_path_argument(caller, name_at))
        if file_system_of(file).counts_links:  # elsewhere CRIU learns from this call that it must copy the file
            try:
                os.lstat(name)
            except FileNotFoundError:
                return 0, 0, 0
    return _CONTINUE


def _answer_scan(caller: int, arguments: list[int], unscanned: _Ranges) -> _Answer:
    fd, _, request = arguments[:3]
    with contextlib.suppress(OSError, ValueError):  # then CRIU scans the range after all
        pid = int(os.readlink(f"/proc/{caller}/fd/{fd}").split("/")[-2])
        with open(f"/proc/{caller}/mem", "rb", buffering=0) as memory:
            start, end = _SCAN_RANGE.unpack(os.pread(memory.fileno(), _SCAN_RANGE.size, request + _SCAN_RANGE_AT))
        if not without([(start, end - start)], unscanned.get(pid, ())):
            _write(caller, request + _SCAN_RANGE_AT + _SCAN_RANGE.size, struct.pack("Q", end))
            return 0, 0, 0
    return _CONTINUE


def _answer_listing(caller: int, arguments: list[int], hidden: _Numbers) -> _Answer:
    fd, address, size = arguments[:3]
    path = os.readlink(f"/proc/{caller}/fd/{fd}")
    if not (names := {b"%d" % one for pid in hidden if path.endswith(f"/{pid}/fd") for one in hidden[pid]}):
        return _CONTINUE
    directory, buffer, shown = copy_descriptor(caller, fd), ctypes.create_string_buffer(size), b""
    try:
        while not shown and (count := libc.syscall(_SYS_GETDENTS64, directory, buffer, size)):
            if count < 0:
                return 0, -ctypes.get_errno(), 0
            shown = b"".join(_entries_except(names, buffer.raw[:count]))
    finally:
        os.close(directory)
    _write(caller, address, shown)
    return len(shown), 0, 0


def _entries_except(names: Collection[bytes], entries: bytes) -> Iterator[bytes]:
    while entries:
        (length,) = _DIRENT.unpack_from(entries)
        if entries[_DIRENT.size : length].partition(b"\0")[0] not in names:
            yield entries[:length]
        entries = entries[length:]


def _open_without_mappings(listener: int, call: InterceptedCall, omissions: _Omissions) -> bool:
    """Answer the open of such a process's smaps with an edited copy.  Returns False for any other open."""
    if read_path_argument(call.tid, call.words[1]) != SMAPS.encode():
        return False
    pid = int(os.path.basename(os.readlink(f"/proc/{call.tid}/fd/{call.integer(0)}")))
    with open(linux_calls.memfd_create(SMAPS), "wb") as copy:
        for entry in smaps_entries(pid):
            if (start := int(entry[: entry.index(b"-")], 16)) in omissions.shortened.get(pid, ()):
                copy.write(b"%x-%x%s" % (start, start + PAGE_BYTES, entry[entry.index(b" ") :]))
            elif start not in omissions.unmapped.get(pid, ()):
                copy.write(entry)
        copy.flush()
        os.lseek(copy.fileno(), 0, os.SEEK_SET)
        answer_with_descriptor(listener, call, copy.fileno(), cloexec=False)
    return True


def _answer_tcp_info(caller: int, arguments: list[int]) -> _Answer:
    """The state is the first byte of struct tcp_info, and all that CRIU reads of such a socket's."""
    if not _appears_closed(caller, arguments[0]):
        return _CONTINUE
    _write(caller, arguments[3], bytes([CLOSED]))
    return 0, 0, 0


def _answer_poll(caller: int, arguments: list[int]) -> _Answer:
    fd, wanted, _ = _POLL_FD.unpack(read_memory(caller, arguments[0], _POLL_FD.size))
    if not _appears_closed(caller, fd):
        return _CONTINUE
    _write(caller, arguments[0], _POLL_FD.pack(fd, wanted, select.POLLHUP))
    return 1, 0, 0


def _appears_closed(caller: int, fd: int) -> bool:
    if not Path(f"/proc/{caller}/fd/{fd}").is_socket():
        return False
    with copy_socket(caller, fd) as sock:
        return is_tcp_or_udp(sock) and is_of_other_namespace(sock, caller)


def _write(pid: int, address: int, data: bytes) -> None:
    memory = os.open(f"/proc/{pid}/mem", os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.pwrite(memory, data, address)
    finally:
        os.close(memory)
