"""Home's view of the descendants that migrated with the root, or were forked on a host.  Each has its own deputy.

Owns the channels and process locks of these deputies.  Signals that reach a deputy are forwarded to its body.  When a
body has been reaped on the host, its deputy is killed; when a deputy is killed, so is its body.  Where the tree runs is
decided for the root alone.
"""

import asyncio
import contextlib
import math
import os
import signal
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from migrated.core.errors import ProcessGone
from migrated.core.stop_state import StopState
from migrated.deputy.channel import DeputyChannel, ForwardedSignal, take_from_all
from migrated.deputy.create import Deputy
from migrated.deputy.exit_delay import allow_exit, is_delayed, limit_delay
from migrated.deputy.forked_records import record_path
from migrated.deputy.pending_signals import PendingFilter
from migrated.deputy.process_lock import ProcessLock
from migrated.deputy.remote_calls import delay_exit, reap_child
from migrated.home.tree_locks import TreeLocks
from migrated.images.processes import pending_signals, signal_number
from migrated.linux.poll import readable
from migrated.probe.status import parent_of, read_facts, state_of
from migrated.probe.tree import Survey
from migrated.wire.messages import Message, Signal
from omprotocol import linux_calls

_RECENT_STOP_S = 0.5
_END_S = 0.5
Post = Callable[[Message], None]


@dataclass
class Descendant:
    """One descendant that is away."""

    pid: int
    start_ticks: int
    pidfd: int
    lock: ProcessLock
    record: Path | None = None
    """For a child that was forked on a host; see `migrated.deputy.forked_records`."""
    signals_in_image: list[int] = field(default_factory=list)
    deputy: Deputy | None = None
    channel: DeputyChannel | None = None
    pending: PendingFilter = field(default_factory=lambda: PendingFilter(()))
    stop_state: StopState = field(default_factory=StopState)
    stopped_at_s: float = -math.inf

    @property
    def is_forked(self) -> bool:
        """Whether it was forked on a host."""
        return self.record is not None

    def close(self) -> None:
        """Close its channel and pidfd, and release its process lock.  Idempotent."""
        if self.channel is not None:
            self.channel.close()
            self.channel = None
        if self.pidfd >= 0:
            allow_exit(self.pid)
            os.close(self.pidfd)
            self.pidfd = -1
            self.lock.release()
            if self.record is not None:
                with contextlib.suppress(OSError):  # the directory is empty only once the root's lock is released
                    self.record.unlink()
                    self.record.parent.rmdir()


class Descendants:
    """All descendants of the root that have deputies."""

    def __init__(self) -> None:
        self._root_channel: DeputyChannel | None = None
        self._read_root: Callable[[], None] = lambda: None
        self.members: dict[int, Descendant] = {}
        self.zombies: dict[int, int] = {}
        self._groups: dict[int, int] = {}
        self._root = 0
        self._post: Post | None = None
        self._before_continue: Callable[[bool], int] = lambda _: 0

    @classmethod
    def take(cls, found: Survey, locks: TreeLocks) -> Descendants:
        """Take over the process locks of a frozen tree's descendants, and start tracking them.

        Raises ProcessLookupError if one is gone.
        """
        taken = cls()
        taken._root = found.facts.pid
        taken._groups = {one.facts.pid: one.facts.pgid for one in found.all_processes}
        try:
            for one in found.members:
                pid = one.facts.pid
                taken.members[pid] = Descendant(
                    pid, one.facts.start_ticks, linux_calls.pidfd_open(pid), locks.hand_over(pid)
                )
            taken.zombies = {pid: read_facts(pid).ppid for pid in found.zombies}
        except BaseException:
            taken.close()
            raise
        return taken

    @property
    def pids(self) -> list[int]:
        """The PIDs of the descendants, zombies included."""
        return [*self.members, *self.zombies]

    @property
    def start_ticks(self) -> dict[int, int]:
        """PID -> start time in ticks, which identifies a descendant even if PIDs are reused."""
        return {pid: one.start_ticks for pid, one in self.members.items()}

    @property
    def forked(self) -> dict[int, Deputy]:
        """The deputies of the children that were forked on a host, by PID."""
        return {pid: one.deputy for pid, one in self.members.items() if one.is_forked and one.deputy is not None}

    @property
    def from_home(self) -> list[int]:
        """The PIDs of the living descendants that left home with the root."""
        return [pid for pid, one in self.members.items() if not one.is_forked]

    def add_forked(self, deputy: Deputy, work_dir: Path) -> None:
        """Serve a new deputy like the others.  Raises OSError, MosixError, and has killed it then."""
        pid, record = deputy.pid, record_path(work_dir, deputy.pid, deputy.start_ticks)
        with contextlib.ExitStack() as undo:
            undo.callback(os.close, pidfd := linux_calls.pidfd_open(pid))
            undo.callback(linux_calls.pidfd_send_signal, pidfd, signal.SIGKILL)
            undo.callback((channel := DeputyChannel.open(pid, deputy)).close)
            undo.callback((lock := ProcessLock.take(work_dir.parent / str(pid), pid)).release)
            self.note_group(pid)
            record.touch()
            undo.pop_all()
        self.members[pid] = Descendant(pid, deputy.start_ticks, pidfd, lock, record, deputy=deputy, channel=channel)
        if self._post is not None:
            self._watch(self.members[pid])

    def note_group(self, pid: int) -> None:
        """The process group of this deputy may be new.  Raises ProcessLookupError."""
        self._groups[pid] = os.getpgid(pid)

    def forward_signals_of(self, pid: int) -> None:
        """Forward the signals that have reached this deputy.  Blocks briefly."""
        one = self.members.get(pid)
        if self._post is not None and (channel := self._root_channel if one is None else one.channel) is not None:
            channel.fetch()
            self._read_root() if one is None else self._signals(one)

    def has_group(self, group: int) -> bool:
        """Whether the root, or a living descendant that is not stopped, is in this process group at home."""
        running = {self._root, *(pid for pid, one in self.members.items() if not one.stop_state.body_stopped)}
        return any(self._groups[pid] == group for pid in running)

    def forwards_for_group(self, pid: int) -> bool:
        """Whether `pid` is the one deputy that forwards terminal signals for its process group.

        Every member of the group receives such a signal, but it must be forwarded only once.
        """
        present = [other for other in self._groups if other == self._root or other in self.members]
        group = self._groups.get(pid)
        return pid == next((other for other in present if self._groups[other] == group), pid)  # the root comes first

    def read_images(self, images_dir: Path) -> None:
        """Record which pending signals the images contain.  Raises ValueError, OSError."""
        for pid, one in self.members.items():
            one.signals_in_image = [signal_number(info) for info in pending_signals(str(images_dir), pid)]

    def set_deputies(self, records: Mapping[int, Deputy]) -> None:
        """Record the descendants' new deputies and open their channels.  One missing from `records` was killed."""
        for pid, one in self.members.items():
            if pid in records:
                one.deputy = records[pid]
                queued = zip(one.deputy.pending, one.deputy.pending_codes, strict=True)
                one.pending = PendingFilter(one.signals_in_image, queued)
                with contextlib.suppress(OSError, ProcessGone):
                    one.channel = DeputyChannel.open_first(pid, one.deputy)

    def watch(
        self, post: Post, before_continue: Callable[[bool], int], root: DeputyChannel, read_root: Callable[[], None]
    ) -> None:
        """Forward the signals that reach the deputies, from the running loop, until `unwatch`.

        `before_continue` is called before a SIGCONT is forwarded, because the host must know the foreground group by
        then.  It is told whether the root continues too, and returns the number of SIGCONTs sent to the root
        (`Signal.turn`).  `root` is the channel of the root's deputy, which `read_root` reads.
        """
        self._root_channel, self._read_root = root, read_root
        self._post = post
        self._before_continue = before_continue
        for one in list(self.members.values()):
            self._watch(one)

    def _watch(self, one: Descendant) -> None:
        loop = asyncio.get_running_loop()
        loop.add_reader(one.pidfd, self._killed, one)
        if one.channel is not None:
            loop.add_reader(one.channel.fileno(), self._signals, one)
            self._signals(one)

    def unwatch(self) -> None:
        """Stop forwarding signals."""
        for one in self.members.values():
            _unwatch(one)
            limit_delay(one.pid)
        self._post = self._root_channel = None

    def poll(self) -> None:
        """Forward SIGSTOP, which a deputy cannot catch, and continue the deputies whose bodies have continued."""
        for one in self.members.values():
            match one.stop_state.seen(stopped=state_of(one.pid) == "T"):
                case signal.SIGSTOP if self._post is not None:
                    self._post(Signal(signo=signal.SIGSTOP, info=b"", pid=one.pid))
                case signal.SIGCONT:
                    _send(one, signal.SIGCONT)

    def delay_exits(self) -> None:
        """Call `delay_exit` for the living deputies.  Only polls do that, so a brief child costs nothing more."""
        for one in self.members.values():
            if one.deputy is not None and one.channel is not None and not one.channel.ended:
                delay_exit(one.deputy)

    def body_stopped(self, pid: int, keep_foreground: Callable[[], bool], *, stopped: bool) -> None:
        """Mirror in the deputy that the body of `pid` has stopped or continued.

        `keep_foreground` runs before the deputy stops, and returns whether it changed the terminal's foreground group.
        If so, the deputy's signals are fetched first: a terminal signal must not stay pending in a stopped deputy.
        """
        if (one := self.members.get(pid)) is None:
            return
        must_stop = one.stop_state.body(stopped=stopped)
        if keep_foreground() and one.channel is not None:
            one.channel.fetch()
            self._signals(one)
        if must_stop and one.stop_state.body_stopped:
            one.stopped_at_s = time.monotonic()
            _send(one, signal.SIGSTOP)  # its parent is a deputy too, so the kind of stop signal does not matter

    def take_group_sigcont(self, pid: int) -> bool:
        """Whether the SIGCONT that reached deputy `pid` also reached the other deputies of its process group.

        If so, their copies are consumed.  False if the group has no others.  Blocks briefly.
        """
        members = [one for one in self.members.values() if one.pid != pid and self._are_one_group(pid, one.pid)]
        # A SIGSTOP that we have just sent to mirror a body's stop may have discarded the deputy's pending SIGCONT.
        just_stopped = [one for one in members if one.stopped_at_s > time.monotonic() - _RECENT_STOP_S]
        channels = [one.channel for one in members if one.channel is not None and one not in just_stopped]
        if self._root_channel is not None and pid != self._root and self._are_one_group(pid, self._root):
            channels.append(self._root_channel)
        loop = asyncio.get_running_loop()
        loop.call_soon(self._read_root)
        for one in members:
            loop.call_soon(self._signals, one)
        if not take_from_all(channels, signal.SIGCONT):
            return False
        for one in just_stopped:
            _send(one, signal.SIGCONT)
        take_from_all([one.channel for one in just_stopped if one.channel is not None], signal.SIGCONT)
        for one in members:
            one.stop_state.continued()
        return bool(channels or just_stopped)

    def _root_has_ended(self) -> bool:
        return self._root_channel is None or self._root_channel.ended

    def _are_one_group(self, pid: int, other: int) -> bool:
        return self._groups.get(pid) == self._groups.get(other)

    def body_gone(self, pid: int, deputies: Mapping[int, Deputy]) -> None:
        """The body of `pid` has been reaped on the host: end its deputy, or reap its zombie at home."""
        parent = self.zombies.pop(pid, 0)
        if parent in deputies:
            reap_child(parent, deputies[parent], pid)
        one = self.members.pop(pid, None)
        if one is not None:
            _unwatch(one)
            _send(one, signal.SIGKILL)
            allow_exit(pid)
            if one.is_forked:  # the job's next message may tell of its end
                readable([one.pidfd], _END_S)
                del self._groups[pid]
            one.close()

    def kill(self) -> None:
        """Kill every deputy, because the bodies are gone."""
        for one in self.members.values():
            _unwatch(one)
            _send(one, signal.SIGKILL)
        self.close()

    def close(self) -> None:
        """Release all descendants without signalling them."""
        for one in self.members.values():
            one.close()
        self.members.clear()
        self.zombies.clear()

    def _forward_parents_signals(self, pid: int) -> None:
        """A signal may be for the whole group.  A parent must then have it before it can see its child end."""
        with contextlib.suppress(ProcessGone):
            parent = parent_of(pid)
            if (parent == self._root or parent in self.members) and self._are_one_group(pid, parent):
                self.forward_signals_of(parent)

    def _killed(self, one: Descendant) -> None:
        _unwatch(one)
        limit_delay(one.pid)
        if self._post is not None:
            self._post(Signal(signo=signal.SIGKILL, info=b"", pid=one.pid))

    def _signals(self, one: Descendant) -> None:
        if one.channel is None or self._post is None:
            return
        received = one.channel.receive()
        if any(not is_ours(each) and each.signo != signal.SIGCONT for each in received):
            self._forward_parents_signals(one.pid)
        for forwarded in received:
            if is_ours(forwarded) or not one.pending.passes(forwarded.signo, forwarded.code):
                continue
            for_group = forwarded.is_from_key
            if for_group and not self.forwards_for_group(one.pid):
                continue
            turn, with_root = 0, False
            if forwarded.signo == signal.SIGCONT:
                for_group = self.take_group_sigcont(one.pid)
                one.stop_state.continued()
                with_root = for_group and self._are_one_group(one.pid, self._root)
                turn = self._before_continue(with_root)
            pid = 0 if with_root and not self._root_has_ended() else one.pid  # the body of this descendant may be gone
            self._post(Signal(signo=forwarded.signo, info=forwarded.raw, pid=pid, group=for_group, turn=turn))
        if one.channel.ended and asyncio.get_running_loop().remove_reader(one.channel.fileno()) and is_delayed(one.pid):
            self._killed(one)


def is_ours(forwarded: ForwardedSignal) -> bool:
    """Whether this shim sent the signal.  It is then meant for the deputy and is not forwarded."""
    return forwarded.sender_pid == os.getpid()


def _unwatch(one: Descendant) -> None:
    loop = asyncio.get_running_loop()
    loop.remove_reader(one.pidfd)
    if one.channel is not None:
        loop.remove_reader(one.channel.fileno())


def _send(one: Descendant, signo: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        linux_calls.pidfd_send_signal(one.pidfd, signo)
