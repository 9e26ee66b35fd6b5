"""Emulates kill(2) and sigqueue(3), so that a guest can signal processes at home.

Every such call is intercepted (see migrated.guest.syscall_dispatch).  The host's kernel delivers signals within the
tree.  For any other target the deputy sends the signal, and the call returns its result.  A signal for a process group,
or for all processes, takes both paths.
"""

import contextlib
import errno
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.images.zombie_status import marked_status
from migrated.linux.procfs import read_memory
from migrated.linux.seccomp_notify import KILL, QUEUE, InterceptedCall, answer, still_waits
from migrated.probe.maps import own_id, read_status
from migrated.probe.status import children_or_empty
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.signals.messages import SendSignal, SignalResult
from migrated.wire.messages import Message

ALL_PROCESSES = -1
_SIGINFO_BYTES = 128
_SIGNALS_MAX = 64


class _Process(NamedTuple):
    """A process of the tree, with its PID and process group as seen in the jail."""

    pid: int
    group: int


class _Request(NamedTuple):
    call: InterceptedCall
    sender: int
    target: int


class GuestSignals(GuestSide):
    """Carries out kill(2) and sigqueue(3)."""

    handles = (SignalResult,)
    syscalls = (KILL, QUEUE)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self.emulators.append(self)
        self._arrival = arrival
        self._listener = -1
        self._pending: dict[int, _Request] = {}
        self._number = 0

    @property
    def is_busy(self) -> bool:
        """Whether a call still waits for home's answer."""
        return bool(self._pending)

    def handle(self, message: Message) -> None:
        assert isinstance(message, SignalResult)
        request = self._pending.pop(message.number, None)
        if request is not None:
            here = request.target < 0 and any(_is_target(one, request) for one in self._processes())
            answer(self._listener, request.call, None if here else message.error)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        self._listener = listener
        self._send(call)
        return True

    def _send(self, call: InterceptedCall) -> None:
        status = read_status(call.tid)
        if int(status["Tgid"]) not in self.guest.jail.pids():
            self._handle_during_restore(call, own_id(status, "NStgid"))
            return
        target, signo = call.integer(0), call.integer(1)
        if not 0 <= signo <= _SIGNALS_MAX:
            answer(self._listener, call, errno.EINVAL)
            return
        real, effective = map(int, status["Uid"].split()[:2])
        request = _Request(call, own_id(status, "NStgid"), target or -own_id(status, "NSpgid"))
        if target == request.sender or (target > 0 and any(one.pid == target for one in self._processes())):
            answer(self._listener, call, None)
            return
        if request.target == ALL_PROCESSES and not effective:
            self.guest.recall(self._listener, call, Cause.NAMESPACE, "signal all processes")  # its shims among them
            return
        info = b""
        if call.number == QUEUE:
            try:
                info = read_memory(call.tid, call.words[2], _SIGINFO_BYTES)
            except OSError:
                answer(self._listener, call, errno.EFAULT)
                return
            if not still_waits(self._listener, call):
                return
        self._number += 1
        self._pending[self._number] = request
        message = SendSignal(self._number, request.sender, (real, effective), request.target, signo, info)
        self.guest.outputs.after(partial(self._post, self._number, message), partial(self._send_at_home, self._number))

    def _post(self, number: int, message: SendSignal) -> None:
        if number in self._pending:
            self.guest.link.post(message)

    def _send_at_home(self, number: int) -> None:
        with contextlib.suppress(KeyError, ProcessGone):  # the sender has been killed
            action = "send a signal while its output was not read"
            self.guest.recall(self._listener, self._pending.pop(number).call, Cause.SYSTEM_CALL, action)

    def _handle_during_restore(self, call: InterceptedCall, sender: int) -> None:
        """Handle a call made during CRIU's restore.  `sender` is the caller's PID in the jail.

        A process that is to become a zombie exits with its recorded status; see migrated.images.zombie_status.
        """
        images_dir = self._arrival.images_dir
        status = None if images_dir is None else marked_status(images_dir, sender)
        if status is None:
            answer(self._listener, call, None)
            return
        tracee = Tracee(call.tid)
        tracee.interrupt()
        answer(self._listener, call, 0)  # it stops on its way out of the call
        tracee.wait_stopped()
        tracee.prepare()
        tracee.leave(Call.EXIT_GROUP, status)

    def _processes(self) -> Iterator[_Process]:
        """The processes of the tree, including its zombies."""
        living = self.guest.jail.pids()
        for pid in {*living, *(child for one in living for child in children_or_empty(one))}:
            try:
                status = read_status(pid)
                yield _Process(own_id(status, "NStgid"), own_id(status, "NSpgid"))
            except ProcessGone:
                continue


def _is_target(one: _Process, request: _Request) -> bool:
    if request.target == ALL_PROCESSES:
        return one.pid != request.sender
    return one.group == -request.target
