"""Recalls a program whose calls bypass the hooks, before it uses a socket, an input or several outputs unobserved.

This is for jails that lack the filter of relay/unhooked_uses.py.  A program without a C library, as in Go, does not
call set_tid_address(2), so new_programs.py misses it.  But its runtime begins with rt_sigaction(2).
"""

from typing import Final

from migrated.core.recall import Cause
from migrated.core.syscall_rules import is_own_code
from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.patcher.library import has_shared_glibc
from migrated.probe.maps import read_layout
from migrated.resources.identity.unhooked_programs import has_ordered
from migrated.resources.interface.guest_side import Guest
from omprotocol.bounded_dict import BoundedDict

_GLIBC_SITES: Final[BoundedDict[int, None]] = BoundedDict(1024)
"""The addresses from which programs with a shared glibc have made sockets.  Each program gets a random one."""


def holds_own_call(guest: Guest, listener: int, call: InterceptedCall) -> bool:
    """Whether the call is held for a recall.  Raises ProcessGone."""
    if call.number == Call.SOCKET:
        is_held = is_own_code(call.address) or not _has_glibc(call)
    else:
        is_start = call.number == Call.RT_SIGACTION and is_own_code(call.address)
        is_held = is_start and has_ordered(call.tid, guest.relays.ordered_links())
    if is_held:
        guest.recall(listener, call, Cause.PRECAUTION, "use a socket, an input or two outputs without a shared glibc")
    return is_held


def _has_glibc(call: InterceptedCall) -> bool:
    if call.address not in _GLIBC_SITES and has_shared_glibc(read_layout(call.tid)):
        _GLIBC_SITES[call.address] = None
    return call.address in _GLIBC_SITES
