"""Recalls a program that makes its own system calls, before it uses an input or several outputs unobserved.

This is for jails that lack the filter of relay/unhooked_uses.py.  A program without a C library, as in Go, does not
call set_tid_address(2), so new_programs.py misses it.  But its runtime begins with rt_sigaction(2).
"""

from migrated.core.recall import Cause
from migrated.core.syscall_rules import is_own_code
from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.resources.identity.unhooked_programs import has_any
from migrated.resources.interface.guest_side import Guest


def holds_own_call(guest: Guest, listener: int, call: InterceptedCall) -> bool:
    """Whether the call is held for a recall.  Raises ProcessGone."""
    if call.number not in (Call.SOCKET, Call.RT_SIGACTION) or not is_own_code(call.address):
        return False
    if is_held := call.number == Call.SOCKET or has_any(call.tid, guest.relays.ordered_links()):
        guest.recall(listener, call, Cause.PRECAUTION, "use a socket, an input or two outputs without the C library")
    return is_held
