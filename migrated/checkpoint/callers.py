"""Decides, as root, whether the caller of a save or a restart may have it done outside its own process.

A save shows it the memory of other processes, and a restart starts one for it.  So it must be free of every restriction
that these would bypass.
"""

import contextlib
import os
import socket
import struct
from collections.abc import Iterator

from migrated.linux.syscalls import copy_descriptor
from migrated.probe.maps import read_status
from migrated.probe.status import confining_label, read_facts
from migrated.ptrace.capabilities import credentials_of, read_thread_credentials
from migrated.ptrace.sandboxes import denies_write_execute, is_process_confined
from migrated.ptrace.short_transfers import stopped_transparently
from migrated.ptrace.tracee import Tracee
from migrated.wire.requests import CallerSocket
from omprotocol.errors import MosixError

_PEER = struct.Struct("3I")


@contextlib.contextmanager
def checked_caller(caller: CallerSocket) -> Iterator[socket.socket]:
    """Check the caller, and yield a copy of its socket, which stays open.  Raises MosixError, OSError.

    The caller is stopped in the context, so that what is read of it there cannot be that of a set-user-ID program which
    it has executed since.
    """
    _refuse_if(_restriction(caller) or ("is being traced" if read_facts(caller.pid).tracer_pid else ""))
    _refuse_if("is confined by Landlock" if is_process_confined(caller.pid) else "")
    with stopped_transparently(caller.pid) as main:
        _refuse_if(_restriction(caller) or _hidden_restriction(main))
        client_socket = socket.socket(fileno=copy_descriptor(caller.pid, caller.fd))
        maker = _PEER.unpack(client_socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))
        if maker != (caller.pid, caller.uid, caller.gid):
            client_socket.close()
            _refuse_if("has not made that socket pair")
        yield client_socket


def _refuse_if(why: str) -> None:
    if why:
        raise MosixError("permission", f"Permission denied: the command {why}. Run it from an ordinary shell.", 255)


def _restriction(caller: CallerSocket) -> str:
    pid, own = caller.pid, os.getpid()
    facts, rights, our_rights = read_facts(pid), credentials_of(pid, 0), credentials_of(own, 0)
    needed = our_rights.permitted if caller.uid == 0 else 0
    if (set(facts.uids), set(facts.gids)) != ({caller.uid}, {caller.gid}):
        return "has several user or group ids"
    if our_rights.bounding & ~rights.bounding or needed & ~rights.effective:
        return "has given up capabilities"
    if rights.no_new_privs > our_rights.no_new_privs:
        return "has no_new_privs set"
    if _filters(pid) > _filters(own):
        return "has a seccomp filter"
    if label := confining_label(pid):
        return f"is confined by {label}"
    namespaces = (f"ns/{kind}" for kind in os.listdir("/proc/self/ns") if not kind.startswith("time"))
    if not all(_shares(pid, name) for name in ("root", *namespaces)):
        return "is in a container or a chroot"
    return ""


def _hidden_restriction(main: Tracee) -> str:
    """What only the caller itself can be asked for."""
    if denies_write_execute(main):
        return "is confined by PR_SET_MDWE"
    main.prepare()
    try:
        return "has secure bits set" if read_thread_credentials(main).securebits else ""
    finally:
        main.put_back()


def _filters(pid: int) -> int:
    return int(read_status(pid).get("Seccomp_filters", "0"))


def _shares(pid: int, name: str) -> bool:
    return os.path.samefile(f"/proc/{pid}/{name}", f"/proc/self/{name}")
