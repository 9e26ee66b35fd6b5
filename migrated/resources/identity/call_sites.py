"""Chooses the system calls that are hooked in a process's C library, and tells whether their sites cover it."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from migrated.core.syscall_rules import is_intercepted, verdicts
from migrated.core.syscall_table import LOOKUPS, TABLE, numbers_of
from migrated.core.unhooked_calls import OUTPUT_POSITIONS
from migrated.core.x86 import Call
from migrated.jail.standing.syscalls import childless_entry_for
from migrated.linux.seccomp_notify import POLLS, STATS
from migrated.patcher.cancellation import cancellation_sites, has_common_cancellation
from migrated.patcher.function_starts import Hook, start_sites
from migrated.patcher.library import Read, is_shared_library
from migrated.patcher.sites import Excerpt, Site, find_sites, numbered_sites, syscall_function
from migrated.probe.maps import Mapping


def _numbers(names: str) -> frozenset[int]:
    return frozenset(number for number, (name, _) in TABLE.items() if re.fullmatch(names, name))


RT_SIGRETURN: Final = 15
(_CONNECT,) = _numbers("connect")
OPENS: Final = _numbers("open(at)?|creat|execve")
"""The calls that the library makes itself, and whose result translate.c examines, since it may be the jail's."""
REPLACED: Final = frozenset({*STATS, *LOOKUPS, *_numbers("rt_sigaction|lseek|mmap")}) - OPENS
"""The calls that translate.c makes in place of the library."""
MAY_BLOCK: Final = _numbers(
    r"open(at2?)?|creat|ioctl|fcntl|flock|connect|send(to|m?msg)|sem(timed)?op|msg(snd|rcv)|mq_timed.*"
    r"|writev|io_.*(getevents|enter)|futex_wait|syslog|request_key|execve"
)
"""The calls that can fail with EINTR at home too.  translate.c decides whether to repeat them."""
_NEED_LIBRARY_FRAME: Final = _numbers("tg?kill")
"""abort(3) ends a process with these, and its backtrace must begin in the library."""
_CHANGE_STACK: Final = _numbers("clone|v?fork|exit")
HOOKED: Final = (
    REPLACED
    | OPENS
    | frozenset(
        number
        for number, (_, rule) in TABLE.items()
        if any(map(is_intercepted, verdicts(rule) | verdicts(childless_entry_for(number)[1])))
    ).difference(POLLS, _numbers("set_tid_address|exit"))
)
"""The calls that a jail may intercept, except those that their callers repeat, or make before they have a handler."""
HOOKED_AT_COMMON_SITES: Final = HOOKED - _NEED_LIBRARY_FRAME - _CHANGE_STACK | OUTPUT_POSITIONS.keys()
_USES: Final = (  # the call that they amount to, the arguments that its hook gets, system calls, other functions
    ("write", (0,), "write writev pwritev2 sendfile vmsplice", "__write_nocancel"),
    ("write", (0,), "sendto sendmsg sendmmsg shutdown close", "send __close_nocancel"),
    ("write", (1,), "tee", ""),
    ("write", (2,), "splice", ""),
    ("pwrite64", (0,), "pwrite64 pwritev", ""),
    ("read", (0, 2), "read", ""),
    ("readv", (0,), "readv", ""),
    ("recvfrom", (0, 3), "recvfrom", "recv"),
    ("recvfrom", (0, 2), "recvmsg", ""),
    ("ioctl", (0, 1), "ioctl", ""),
    ("poll", (0, 1), "poll ppoll", ""),
    ("select", (0, 1), "select pselect6", "pselect"),
    ("epoll_wait", (0,), "epoll_wait epoll_pwait epoll_pwait2", ""),
)
"""The ways by which a process acts on an output or a log, or can find an input empty: see translate.c."""
ANNOUNCED: Final = [(Hook(numbers_of(call)[0], places), numbers_of(calls)) for call, places, calls, _ in _USES]
"""Each hook, and the calls that need it first."""
_FUNCTIONS: Final = {
    function: Hook(numbers_of(call)[0], places)
    for call, places, calls, others in _USES
    for function in f"{calls} {others}".split()
}
_RESTORER: Final = bytes.fromhex("48c7c00f0000000f05")  # mov rax, RT_SIGRETURN; syscall
"""glibc's __restore_rt, to which signal handlers return.  It comes just before the function with rt_sigaction(2).

musl's must not be patched: it has no unwind table, so unwinders recognise it by these bytes.
"""
_SIGACTION_BYTES: Final = 512


def hooked_sites(code: Mapping, read: Read) -> tuple[Excerpt, ...]:
    """The parts of `code` that have sites to hook.  Raises OSError."""
    return find_sites(code, read, _all_sites)


def _all_sites(text: bytes, code: Mapping, read: Read) -> list[Site]:
    sites = list(search(text, is_shared_library(code)))
    starts = start_sites(text, code, read, _FUNCTIONS) if is_shared_library(code) else ()
    return sites + [one for one in starts if not any(site.address <= one.address < site.end for site in sites)]


def covers_library(excerpts: Iterable[Excerpt]) -> bool:
    """Whether hooks at these sites of a C library keep its calls from failing with an EINTR that home cannot give."""
    return any(site.number == Call.RT_SIGACTION for excerpt in excerpts for site in excerpt.sites)


def search(text: bytes, is_whole_library: bool) -> Iterator[Site]:
    """rt_sigaction(2) is among them only in a glibc that is understood.  From any other library it is intercepted."""
    numbered = list(numbered_sites(text, HOOKED))
    yield from syscall_function(text)
    if has_common_cancellation(text):
        try:
            yield from cancellation_sites(text)
            is_understood = True
        except ValueError:
            is_understood = False
    else:  # each cancellation point has its own site, unless a later glibc makes these calls in a third way
        is_understood = not is_whole_library or any(site.number == _CONNECT for site in numbered)
    for site in numbered:
        if site.number == Call.RT_SIGACTION:
            if site.check and is_understood:  # musl tests its results in another way
                yield site
                if (at := text.rfind(_RESTORER, max(0, site.address - _SIGACTION_BYTES), site.address)) >= 0:
                    yield Site(at, RT_SIGRETURN, _RESTORER, b"")
        elif site.check or site.number not in _NEED_LIBRARY_FRAME:
            yield site
