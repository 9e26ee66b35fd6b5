"""The root part of a restart: starts a restarter for the caller, with no right that the caller lacks.

The caller could fork one itself, but could give it neither the job's clocks nor the job's ids.  The daemon runs this
module in a new interpreter, not in a fork of the zygote: the user can read the restarter's memory, which must hold no
key.  It reads a StartOrder, and prints one error as JSON, or nothing.  A first child, which has given up root, reads
the ids and clocks from the checkpoint.
"""

import contextlib
import json
import os
import resource
import signal
import socket
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from migrated.checkpoint.callers import checked_caller
from migrated.checkpoint.restarting import restarter
from migrated.checkpoint.restarting.id_server import is_any_taken, serve_ids
from migrated.checkpoint.restarting.needs import JobNeeds, NoRestart, read_needs
from migrated.checkpoint.restarting.order import StartOrder
from migrated.checkpoint.restarting.restarter_title import ROLE
from migrated.core.login_rights import LOGIN_CAPABILITIES
from migrated.linux import fs_syscalls, syscalls
from migrated.linux.cgroups import groups_of
from migrated.linux.clock import CLONE_NEWTIME, advance_clocks, uptimes_ns
from migrated.linux.process_title import set_title
from migrated.probe.sched_attributes import add_process_attributes, attributes_of_thread
from migrated.probe.status import read_rlimits
from migrated.ptrace.capabilities import ThreadCredentials, credentials_of, set_own_credentials
from migrated.ptrace.tracee import raw_syscall
from omprotocol.errors import MosixError
from omprotocol.reason import as_utf8
from omprotocol.timeouts import scaled

_ANSWER_BYTES: Final = 1 << 16
_START_S: Final = scaled(20.0)
_MODEST_POLICIES: Final = os.SCHED_BATCH, os.SCHED_IDLE
_SYS_KEYCTL, _JOIN_SESSION_KEYRING = 250, 1


class _Ready(msgspec.Struct, tag=True):
    """The restarter has given up root."""


class _Inheritance:
    """What a child of the caller would get from it."""

    def __init__(self, order: StartOrder) -> None:
        pid = order.caller.pid
        self._rights, self._limits = _rights_of_child(pid), read_rlimits(pid)
        self._cgroups = {one.path for one in groups_of(pid)} - {one.path for one in groups_of()}
        self._nice, self._processors = os.getpriority(os.PRIO_PROCESS, pid), os.sched_getaffinity(pid)
        self._attributes = attributes_of_thread(pid)
        add_process_attributes(pid, self._attributes)
        login = Path(f"/proc/{pid}/loginuid")
        self._login = login.read_text() if login.exists() else ""

    def take_settings(self) -> None:
        """As root.  Raises OSError."""
        for path in self._cgroups:
            Path(path, "cgroup.procs").write_text("0")
        os.sched_setaffinity(0, self._processors)
        os.setpriority(os.PRIO_PROCESS, 0, self._nice)
        policy = self._attributes.policy & ~os.SCHED_RESET_ON_FORK
        os.sched_setscheduler(0, policy if policy in _MODEST_POLICIES else os.SCHED_OTHER, os.sched_param(0))
        if self._attributes.io_priority != syscalls.io_priority(0):
            syscalls.set_io_priority(0, self._attributes.io_priority)
        with contextlib.suppress(PermissionError):  # only a value that is lower than ours is refused
            Path("/proc/self/oom_score_adj").write_text(str(self._attributes.oom_score_adj))
        with contextlib.suppress(OSError):  # it is for the audit log, and cannot be changed once it is set
            Path("/proc/self/loginuid").write_text(self._login)

    def take_rights(self) -> None:
        """Give up root.  Raises OSError, also if the user may have no further process."""
        may_raise, own = syscalls.has_capability(syscalls.CAP_SYS_RESOURCE), read_rlimits(os.getpid())
        for number, limits in self._limits.items():
            soft, hard = (one if may_raise else min(one, own[number][1]) for one in limits)
            resource.setrlimit(number, (soft, hard))
        set_own_credentials(self._rights)
        with contextlib.suppress(OSError):  # then no process here can use a keyring
            raw_syscall(_SYS_KEYCTL, _JOIN_SESSION_KEYRING, 0)  # or it would possess the daemon's
        if (child := os.fork()) == 0:  # setresuid(2) does not enforce RLIMIT_NPROC
            os._exit(0)
        os.waitpid(child, 0)


def _rights_of_child(pid: int) -> ThreadCredentials:
    """The ids of a checked caller.  Of an ordinary user's capabilities, only those of a login are passed on."""
    caller, own = credentials_of(pid, 0), credentials_of(os.getpid(), 0)
    passed_on = LOGIN_CAPABILITIES & own.permitted
    permitted = caller.ambient & passed_on if caller.uids[0] else own.permitted
    return msgspec.structs.replace(
        caller,
        inheritable=caller.inheritable & passed_on,
        ambient=caller.ambient & passed_on,
        permitted=permitted,
        effective=permitted,
    )


def main() -> None:
    """Returns once the restarter runs as the user."""
    try:
        _start(msgspec.json.decode(sys.stdin.buffer.read(), type=StartOrder))
    except MosixError as error:
        print(json.dumps(error.to_wire()))
    except OSError as error:
        print(json.dumps(MosixError("not-restarted", str(error)).to_wire()))


def _start(order: StartOrder) -> None:
    with checked_caller(order.caller) as client_socket:
        inheritance = _Inheritance(order)
    reader, needs = _ask_child(client_socket, partial(_become_reader, inheritance, client_socket), JobNeeds)
    os.kill(reader, signal.SIGKILL)  # its user could keep it from ending
    os.waitpid(reader, 0)
    ahead_ns = [max(0, saved - now) for saved, now in zip(needs.clocks_ns, uptimes_ns(), strict=True)]
    if any(ahead_ns):  # or a sleep until a given time would last as long as the old uptime
        os.unshare(CLONE_NEWTIME)
        advance_clocks((ahead_ns[0], ahead_ns[1]))
    if has_pid_namespace := is_any_taken(needs.ids):
        os.unshare(os.CLONE_NEWPID)
    _ask_child(
        client_socket,
        partial(_become_restarter, needs, inheritance, client_socket, has_pid_namespace=has_pid_namespace),
        _Ready,
    )


def _ask_child[Answer](
    client_socket: socket.socket, work: Callable[[socket.socket], None], kind: type[Answer]
) -> tuple[int, Answer]:
    """Fork a child that has only `client_socket` and the socket that `work` gets.  Return its PID and its answer there.

    Raises the error of `work` as a MosixError.  The child is killed then.
    """
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    if (child := os.fork()) == 0:
        _run_child(client_socket, theirs, work)
    theirs.close()
    ours.settimeout(_START_S)
    answer: Answer | NoRestart = NoRestart("not-restarted", "its restarter did not start")
    with ours, contextlib.suppress(TimeoutError, msgspec.MsgspecError):
        answer = msgspec.json.decode(ours.recv(_ANSWER_BYTES), type=kind | NoRestart)
    if isinstance(answer, NoRestart):
        os.kill(child, signal.SIGKILL)
        raise MosixError(answer.code, answer.message)
    return child, answer


def _run_child(client_socket: socket.socket, starter: socket.socket, work: Callable[[socket.socket], None]) -> NoReturn:
    try:
        os.setsid()
        null = os.open(os.devnull, os.O_RDWR)
        for fd in range(3):
            os.dup2(null, fd)
        syscalls.close_descriptors_except({0, 1, 2, client_socket.fileno(), starter.fileno()})
        work(starter)
    except (MosixError, OSError) as error:
        starter.send(msgspec.json.encode(NoRestart(getattr(error, "code", "not-restarted"), as_utf8(str(error)))))
    finally:
        os._exit(0)


def _become_reader(inheritance: _Inheritance, client_socket: socket.socket, starter: socket.socket) -> None:
    inheritance.take_settings()
    inheritance.take_rights()
    starter.send(msgspec.json.encode(read_needs(client_socket)))


def _become_restarter(
    needs: JobNeeds,
    inheritance: _Inheritance,
    client_socket: socket.socket,
    starter: socket.socket,
    *,
    has_pid_namespace: bool,
) -> None:
    set_title(ROLE, "")
    if has_pid_namespace:
        os.unshare(os.CLONE_NEWNS)
        syscalls.mount("none", "/", None, syscalls.MS_REC | syscalls.MS_SLAVE)
        syscalls.mount("proc", "/proc", "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
    inheritance.take_settings()
    ids = _start_id_server(needs.ids)
    inheritance.take_rights()
    with starter:
        starter.send(msgspec.json.encode(_Ready()))
    fs_syscalls.prctl(fs_syscalls.PR_SET_DUMPABLE, 1)  # its children inherit that, and it must trace them
    restarter.keep(client_socket, ids, has_pid_namespace=has_pid_namespace)


def _start_id_server(ids: list[int]) -> socket.socket:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    if os.fork() == 0:
        try:
            syscalls.close_descriptors_except({0, 1, 2, theirs.fileno()})
            serve_ids(theirs, set(ids))
        finally:
            os._exit(0)
    theirs.close()
    return ours


if __name__ == "__main__":
    main()
