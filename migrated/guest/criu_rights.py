"""Makes the calls for CRIU's restore that it may not make in the user namespace of a guest with a private uid.

It forces the size of socket buffers.  It also mounts a /proc of its own, and gets the jail's instead.
Sources: sk_setbufs in criu/sockets.c, mount_proc in criu/cr-restore.c.
"""

import os
import socket
from typing import Final

from migrated.core.syscall_table import FORCED_BUFFERS, numbers_of
from migrated.linux import private_uid
from migrated.linux.procfs import read_memory
from migrated.linux.seccomp_notify import InterceptedCall, answer, answer_with_descriptor
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.maps import read_status

_SETSOCKOPT, _FSOPEN, _FSCONFIG, _FSMOUNT = numbers_of("setsockopt fsopen fsconfig fsmount")
_INT_BYTES: Final = 4


def made_for_criu(listener: int, call: InterceptedCall) -> bool:
    """Answer the call if it is one of those.  Raises ProcessGone."""
    is_forcing = call.number == _SETSOCKOPT and (call.integer(1), call.integer(2)) in FORCED_BUFFERS
    if not (private_uid.chosen() and (is_forcing or call.number in (_FSOPEN, _FSCONFIG, _FSMOUNT))):
        return False
    if set((status := read_status(call.tid))["Uid"].split()) != {"0"}:  # no guest in such a jail is root
        return False
    try:
        if is_forcing:
            _set_option(int(status["Tgid"]), call)
        elif call.number != _FSCONFIG:
            _answer_with_proc(listener, call)
            return True
    except OSError as error:
        answer(listener, call, error.errno)
    else:
        answer(listener, call, 0)
    return True


def _set_option(pid: int, call: InterceptedCall) -> None:
    with socket.socket(fileno=copy_descriptor(pid, call.integer(0))) as sock:
        sock.setsockopt(call.integer(1), call.integer(2), read_memory(call.tid, call.words[3], _INT_BYTES))


def _answer_with_proc(listener: int, call: InterceptedCall) -> None:
    proc = os.open(f"/proc/{call.tid}/root/proc", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        answer_with_descriptor(listener, call, proc, cloexec=True)
    finally:
        os.close(proc)
