"""The descendants that moved together with a process, seen from home: each has a deputy of its own.

Owns their deputies' channels and claims.  Signals that reach a deputy go to its body; when a body is gone, which only
its parent beside it has to be told, its deputy ends without a word; when a deputy is killed, its body is.  Where the
family runs is the business of the process it belongs to.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import signal
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from migrated.core.stop_state import StopState
from migrated.deputy.channel import DeputyChannel, ForwardedSignal, take_from_all
from migrated.deputy.create import Deputy
from migrated.deputy.pending_signals import PendingFilter
from migrated.deputy.process_lock import ProcessLock
from migrated.deputy.remote_calls import reap_child
from migrated.images.processes import pending_signals, signal_number
from migrated.probe.status import ProcessVanished, read_facts, state_of
from migrated.probe.tree import Survey
from migrated.wire.messages import Message, Signal

_HASTE_S = 0.5
Post = Callable[[Message], None]


@dataclass
class Descendant:
    """One descendant that lives away."""

    found: Survey
    pidfd: int
    claim: ProcessLock
    signals_in_image: list[int] = field(default_factory=list)
    hollow: Deputy | None = None
    channel: DeputyChannel | None = None
    pending: PendingFilter = field(default_factory=lambda: PendingFilter(()))
    halt: StopState = field(default_factory=StopState)
    halted_s: float = -math.inf

    @property
    def pid(self) -> int:
        """Its PID at home."""
        return self.found.facts.pid

    def close(self) -> None:
        """Let go of it."""
        if self.channel is not None:
            self.channel.close()
            self.channel = None
        if self.pidfd >= 0:
            os.close(self.pidfd)
            self.pidfd = -1
            self.claim.release()


class Descendants:
    """All of them; empty for a process that moved alone."""

    def __init__(self) -> None:
        self._root_channel: DeputyChannel | None = None
        self._read_root: Callable[[], None] = lambda: None
        self.members: dict[int, Descendant] = {}
        self.zombies: dict[int, int] = {}
        self._groups: dict[int, int] = {}
        self._root = 0
        self._post: Post | None = None
        self._before_going_on: Callable[[bool], int] = lambda _: 0

    @classmethod
    def take(cls, found: Survey, away_dir: Path) -> Descendants:
        """Claim the members of a frozen family.  Raises Claimed when one is away itself, ProcessLookupError."""
        taken = cls()
        taken._root = found.facts.pid
        taken._groups = {one.facts.pid: one.facts.pgid for one in found.all_processes}
        try:
            for one in found.members:
                pid = one.facts.pid
                claim = ProcessLock.take(away_dir / str(pid), pid)
                taken.members[pid] = Descendant(one, -1, claim)
                taken.members[pid].pidfd = os.pidfd_open(pid)
            taken.zombies = {pid: read_facts(pid).ppid for pid in found.zombies}
        except BaseException:
            taken.close()
            raise
        return taken

    @property
    def pids(self) -> list[int]:
        """Everybody but the process itself, those who have ended and were not waited for included."""
        return [*self.members, *self.zombies]

    @property
    def born(self) -> dict[int, int]:
        """PID -> start time in ticks, by which a member is known again."""
        return {pid: one.found.facts.start_ticks for pid, one in self.members.items()}

    def has_group(self, group: int) -> bool:
        """Whether the process itself or a member that lives and was not stopped is in this process group at home."""
        going_on = {self._root, *(pid for pid, one in self.members.items() if not one.halt.body_stopped)}
        return any(self._groups[pid] == group for pid in going_on)

    def speaks_for_group(self, pid: int) -> bool:
        """Whether `pid` is the one of its process group that passes on what a key has sent to all of them."""
        there = [other for other in self._groups if other == self._root or other in self.members]
        group = self._groups.get(pid)
        return pid == next((other for other in there if self._groups[other] == group), pid)  # the root is the first

    def read_images(self, images_dir: Path) -> None:
        """Remember which signals travel in the images.  Raises ValueError, OSError."""
        for pid, one in self.members.items():
            one.signals_in_image = [signal_number(info) for info in pending_signals(str(images_dir), pid)]

    def hollowed(self, records: Mapping[int, Deputy]) -> None:
        """They are deputies now; one that is not in `records` was killed meanwhile."""
        for pid, one in self.members.items():
            if pid in records:
                one.hollow = records[pid]
                queued = zip(one.hollow.pending, one.hollow.pending_codes, strict=True)
                one.pending = PendingFilter(one.signals_in_image, queued)
                with contextlib.suppress(OSError, ProcessVanished):
                    one.channel = DeputyChannel.open_first(pid, one.hollow)

    def watch(
        self, post: Post, before_going_on: Callable[[bool], int], root: DeputyChannel, read_root: Callable[[], None]
    ) -> None:
        """Pass on what reaches the deputies, from the running loop, until `unwatch`.

        `before_going_on` is called before a SIGCONT is passed on, with whether the process itself goes on, too: who is
        in the foreground must be known by then.  It returns the turn (see Signal).
        `root`: the channel of the process itself, which `read_root` reads.
        """
        self._root_channel, self._read_root = root, read_root
        self._post = post
        self._before_going_on = before_going_on
        loop = asyncio.get_running_loop()
        for one in self.members.values():
            loop.add_reader(one.pidfd, self._killed, one)
            if one.channel is not None:
                loop.add_reader(one.channel.fileno(), self._signals, one)
                self._signals(one)

    def unwatch(self) -> None:
        """Stop passing on."""
        for one in self.members.values():
            _unwatch(one)
        self._post = self._root_channel = None

    def look(self) -> None:
        """A SIGSTOP cannot be forwarded by a deputy: look for it.  What was stopped for its body goes on with it."""
        for one in self.members.values():
            match one.halt.seen(stopped=state_of(one.pid) == "T"):
                case signal.SIGSTOP if self._post is not None:
                    self._post(Signal(signo=signal.SIGSTOP, info=b"", pid=one.pid))
                case signal.SIGCONT:
                    _send(one, signal.SIGCONT)

    def body_stopped(self, pid: int, hand_on_terminal: Callable[[], bool], *, stopped: bool) -> None:
        """The body of `pid` was stopped or goes on: so is its deputy, or does.

        `hand_on_terminal` comes between, and says whether it has: a key must not be left with who stands still.
        """
        if (one := self.members.get(pid)) is None:
            return
        must_stop = one.halt.body(stopped=stopped)
        if hand_on_terminal() and one.channel is not None:
            one.channel.fetch()
            self._signals(one)
        if must_stop and one.halt.body_stopped:
            one.halted_s = time.monotonic()
            _send(one, signal.SIGSTOP)  # its parent is a deputy, too: which signal it was matters to nobody here

    def goes_on_with_group(self, pid: int) -> bool:
        """Whether a SIGCONT that has reached the deputy `pid` was sent to its whole group, and others here are in that:
        it is taken from them then.  Blocks for a moment.
        """
        members = [one for one in self.members.values() if one.pid != pid and self._are_one_group(pid, one.pid)]
        # The SIGSTOP that shows the stop of a body here would have removed a SIGCONT that was on its way to the deputy.
        just_halted = [one for one in members if one.halted_s > time.monotonic() - _HASTE_S]
        channels = [one.channel for one in members if one.channel is not None and one not in just_halted]
        if self._root_channel is not None and pid != self._root and self._are_one_group(pid, self._root):
            channels.append(self._root_channel)
        loop = asyncio.get_running_loop()
        loop.call_soon(self._read_root)
        for one in members:
            loop.call_soon(self._signals, one)
        if not take_from_all(channels, signal.SIGCONT):
            return False
        for one in just_halted:
            _send(one, signal.SIGCONT)
        take_from_all([one.channel for one in just_halted if one.channel is not None], signal.SIGCONT)
        for one in members:
            one.halt.continued()
        return bool(channels or just_halted)

    def _is_headless(self) -> bool:
        return self._root_channel is None or self._root_channel.ended

    def _are_one_group(self, pid: int, other: int) -> bool:
        return self._groups.get(pid) == self._groups.get(other)

    def body_gone(self, pid: int, hollows: Mapping[int, Deputy]) -> None:
        """The body of `pid` has ended and was waited for: so it is here.  `hollows`: the deputies, by PID."""
        parent = self.zombies.pop(pid, 0)
        if parent in hollows:
            reap_child(parent, hollows[parent], pid)
        one = self.members.pop(pid, None)
        if one is not None:
            _unwatch(one)
            _send(one, signal.SIGKILL)
            one.close()

    def kill(self) -> None:
        """The bodies are lost: end every deputy, as a lost process ends."""
        for one in self.members.values():
            _unwatch(one)
            _send(one, signal.SIGKILL)
        self.close()

    def close(self) -> None:
        """Let go of all."""
        for one in self.members.values():
            one.close()
        self.members.clear()
        self.zombies.clear()

    def _killed(self, one: Descendant) -> None:
        _unwatch(one)
        if self._post is not None:
            self._post(Signal(signo=signal.SIGKILL, info=b"", pid=one.pid))

    def _signals(self, one: Descendant) -> None:
        if one.channel is None or self._post is None:
            return
        for forwarded in one.channel.receive():
            if is_ours(forwarded) or not one.pending.passes(forwarded.signo, forwarded.code):
                continue
            for_group = forwarded.is_from_key
            if for_group and not self.speaks_for_group(one.pid):
                continue
            turn, with_root = 0, False
            if forwarded.signo == signal.SIGCONT:
                for_group = self.goes_on_with_group(one.pid)
                one.halt.continued()
                with_root = for_group and self._are_one_group(one.pid, self._root)
                turn = self._before_going_on(with_root)
            pid = 0 if with_root and not self._is_headless() else one.pid  # the body of this one may be gone
            self._post(Signal(signo=forwarded.signo, info=forwarded.raw, pid=pid, group=for_group, turn=turn))
        if one.channel.ended:
            asyncio.get_running_loop().remove_reader(one.channel.fileno())


def is_ours(forwarded: ForwardedSignal) -> bool:
    """Whether we have sent it ourselves: it was for the deputy."""
    return forwarded.sender_pid == os.getpid()


def _unwatch(one: Descendant) -> None:
    loop = asyncio.get_running_loop()
    loop.remove_reader(one.pidfd)
    if one.channel is not None:
        loop.remove_reader(one.channel.fileno())


def _send(one: Descendant, signo: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        signal.pidfd_send_signal(one.pidfd, signo)
