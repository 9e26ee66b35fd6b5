"""Signals that the guest's processes send: those for others at home are sent there, by the original.

Every kill(2) and sigqueue(3) is heard (see `guest_calls`).  What is meant for the family itself the kernel does; for
the rest home is asked, and its answer is what the call returns.  A signal for a group, or for all, goes both ways.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from typing import NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.images.zombie_status import marked_status
from migrated.linux.seccomp_notify import KILL, QUEUE, InterceptedCall, answer, still_waits
from migrated.probe.maps import own_id, read_status
from migrated.probe.status import children_or_empty
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface import Guest, GuestSide
from migrated.resources.signals.messages import SignalAnswered, SignalSent
from migrated.wire.messages import Message

EVERYBODY = -1
_SIGINFO_BYTES = 128
_SIGNALS_MAX = 64


class _Member(NamedTuple):
    """A process of the family, by the numbers that it knows."""

    pid: int
    group: int


class _Asked(NamedTuple):
    call: InterceptedCall
    sender: int
    target: int


class GuestSignals(GuestSide):
    """Carries out kill(2) and sigqueue(3)."""

    handles = (SignalAnswered,)
    syscalls = (KILL, QUEUE)

    def __init__(self, guest: Guest) -> None:
        super().__init__(guest)
        self._listener = -1
        self._asked: dict[int, _Asked] = {}
        self._number = 0

    @property
    def is_busy(self) -> bool:
        """Whether home has not answered yet."""
        return bool(self._asked)

    def handle(self, message: Message) -> None:
        assert isinstance(message, SignalAnswered)
        asked = self._asked.pop(message.number, None)
        if asked is not None:
            here = asked.target < 0 and any(_is_meant(one, asked) for one in self._family())
            answer(self._listener, asked.call, None if here else message.error)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        self._listener = listener
        self._send(call)
        return True

    def _send(self, call: InterceptedCall) -> None:
        status = read_status(call.tid)
        if int(status["Tgid"]) not in self.guest.jail.pids():
            self._take_of_criu(call, own_id(status, "NStgid"))
            return
        target, signo = call.integer(0), call.integer(1)
        if not 0 <= signo <= _SIGNALS_MAX:
            answer(self._listener, call, errno.EINVAL)
            return
        real, effective = map(int, status["Uid"].split()[:2])
        asked = _Asked(call, own_id(status, "NStgid"), target or -own_id(status, "NSpgid"))
        if asked.target > 0 and any(one.pid == asked.target for one in self._family()):
            answer(self._listener, call, None)
            return
        if asked.target == EVERYBODY and not effective:
            answer(self._listener, call, errno.EPERM)  # that would be the shims, too
            return
        info = b""
        if call.number == QUEUE:
            try:
                info = _read(call.tid, call.words[2])
            except OSError:
                answer(self._listener, call, errno.EFAULT)
                return
            if not still_waits(self._listener, call):
                return
        self._number += 1
        self._asked[self._number] = asked
        self.guest.link.post(SignalSent(self._number, asked.sender, (real, effective), asked.target, signo, info))

    def _take_of_criu(self, call: InterceptedCall, sender: int) -> None:
        """It restores the guest; `sender` is the number in the jail of who calls."""
        status = marked_status(self.guest.jail.spec.images_dir, sender)
        if status is None:
            answer(self._listener, call, None)
            return
        tracee = Tracee(call.tid)
        tracee.interrupt()
        answer(self._listener, call, 0)  # it stops on its way out of the call
        tracee.wait_stopped()
        tracee.prepare()
        tracee.leave(Call.EXIT_GROUP, status)

    def _family(self) -> Iterator[_Member]:
        """The processes of the family, and those of them that have ended and were not waited for."""
        living = self.guest.jail.pids()
        for pid in {*living, *(child for one in living for child in children_or_empty(one))}:
            try:
                status = read_status(pid)
                yield _Member(own_id(status, "NStgid"), own_id(status, "NSpgid"))
            except ProcessGone:
                continue


def _is_meant(one: _Member, asked: _Asked) -> bool:
    if asked.target == EVERYBODY:
        return one.pid != asked.sender
    return one.group == -asked.target


def _read(tid: int, address: int) -> bytes:
    memory = os.open(f"/proc/{tid}/mem", os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.pread(memory, _SIGINFO_BYTES, address)
    finally:
        os.close(memory)
