"""Lets a body write to only one output at a time, so that the guest shim knows the order.  See docs/dev/order.md.

Before the hooks let a process write to a pipe, socket or terminal, they look for a mark: the mode bit OPEN_FOR_OUTPUT.
Without it they make the ioctl OUTPUT_SWITCH.  The shim holds that call until it has read all other outputs, and then
moves the mark.  The mark is in the inode, so it holds for every descriptor, thread and process of the tree.
"""

import contextlib
import os
import stat
from collections.abc import Callable
from functools import partial
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.core.syscall_rules import OPEN_FOR_OUTPUT
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.blocked_reads import OWN_TERMINAL
from migrated.relay.guest_table import GuestRelays
from migrated.relay.messages import Confirmation
from migrated.relay.needless_calls import NeedlessCalls
from migrated.relay.output_order import Output

_MARKED_MAX: Final = 256
"""The tunnel is one output, but each of its sockets has an inode."""
HoldForRecall = Callable[[int, InterceptedCall, Cause, str], None]


class OutputSwitches:
    """Answers OUTPUT_SWITCH for one guest.  `recall`: see `Guest.recall`."""

    def __init__(self, relays: GuestRelays, recall: HoldForRecall) -> None:
        self._relays, self._recall = relays, recall
        self._current: Output | None = None
        self._marked: list[int] = []
        """O_PATH descriptors for the inodes of the current output.  They keep no pipe or socket open."""
        self._waiting: dict[int, int | None] = {}
        """By the id of each held call, such a descriptor for the inode that is to get the mark."""
        self._calls = NeedlessCalls()
        self._calls.is_counting = True
        relays.outputs.before_read = self._before_read

    @property
    def is_busy(self) -> bool:
        """Whether a call still waits for earlier output."""
        return bool(self._waiting)

    def take(self, listener: int, call: InterceptedCall) -> None:
        """Answer the call, now or when the earlier output has been read.  Raises ProcessGone."""
        try:
            output, inode = self._target_of(call.tid, call.integer(0))
        except OSError:  # another thread has closed the descriptor, or the process has been killed
            output, inode = None, None
        is_first_use = inode is not None and output in (None, self._current)
        if not is_first_use and self._calls.needs_precaution():
            _close(inode)
            self._recall(listener, call, Cause.PRECAUTION, "change between its outputs hundreds of times a second")
        elif output is None:
            if inode is not None:  # only the tree uses it, so it keeps the mark
                _set_mark(inode, is_open=True)
            _close(inode)
            answer(listener, call, 0)
        else:
            self._waiting[call.id] = inode
            switch = partial(self._switch, listener, call, output)
            if output is self._current:
                switch()
            else:
                self._relays.outputs.after(switch, partial(self._stalled, listener, call), Confirmation.PACKETS)

    def hold(self, listener: int, call: InterceptedCall, fd: int, go_on: Callable[[], None]) -> None:
        """Like `take`, for the very call that acts on `fd`.  Its process may write to standard output unannounced."""
        try:
            output, inode = self._target_of(call.tid, fd)
        except OSError:  # the kernel reports the bad descriptor
            output, inode = None, None
        if output is not None or inode is not None:
            _close(inode)
            self.remove_marks()
        if output is None or not self._relays.outputs.has_unread(but=output):
            go_on()
            return

        def release() -> None:
            if call.id in self._waiting:
                del self._waiting[call.id]
                go_on()

        self._waiting[call.id] = None
        self._relays.outputs.after(release, partial(self._stalled, listener, call))

    def remove_marks(self) -> None:
        """Have the next write to any output announced.  Call this before a dump, which records a terminal's mode."""
        self._current = None
        while self._marked:
            self._remove_oldest_mark()

    def close(self) -> None:
        """Close all descriptors, and answer no more calls."""
        self.remove_marks()
        while self._waiting:
            _close(self._waiting.popitem()[1])

    def _switch(self, listener: int, call: InterceptedCall, output: Output) -> None:
        if call.id not in self._waiting:
            return
        if output is not self._current:
            self.remove_marks()
        self._current = output
        if (inode := self._waiting.pop(call.id)) is not None:
            if len(self._marked) >= _MARKED_MAX:
                self._remove_oldest_mark()
            self._marked.append(inode)
            _set_mark(inode, is_open=True)
        answer(listener, call, 0)

    def _stalled(self, listener: int, call: InterceptedCall) -> None:
        if call.id in self._waiting:
            _close(self._waiting.pop(call.id))
            with contextlib.suppress(ProcessGone):
                self._recall(listener, call, Cause.SYSTEM_CALL, "write elsewhere while its output was not read")

    def _before_read(self, output: Output) -> None:
        """A thread that has been blocked in an earlier output goes on there without asking."""
        if output is not self._current and output is not self._relays.outputs.tunnel:
            self.remove_marks()

    def _remove_oldest_mark(self) -> None:
        _set_mark(inode := self._marked.pop(0), is_open=False)
        os.close(inode)

    def _target_of(self, tid: int, fd: int) -> tuple[Output | None, int | None]:
        """The output of a thread's descriptor, and an O_PATH descriptor if its inode may be marked.  Raises OSError.

        A guest can make the call with any file.  Only unnamed pipes, sockets and its own terminal get a mark.
        """
        inode = os.open(f"/proc/{tid}/fd/{fd}", os.O_PATH | os.O_CLOEXEC)
        with contextlib.ExitStack() as unless_kept:
            unless_kept.callback(os.close, inode)
            if (link := os.readlink(path := f"/proc/self/fd/{inode}")).startswith(("pipe:", "socket:")):
                output = self._output_of(link, path)
            elif self._relays.slave < 0:
                return None, None
            else:
                status, slave = stat_cached(path), os.fstat(self._relays.slave)
                output = next((relay.source for relay in self._relays if relay.spec.is_terminal), None)
                if (status.st_dev, status.st_ino) != (slave.st_dev, slave.st_ino):
                    return output if status.st_rdev == OWN_TERMINAL else None, None
                if output is None:
                    return None, None
            unless_kept.pop_all()
        return output, inode

    def _output_of(self, link: str, path: str) -> Output | None:
        if link.startswith("socket:"):
            if not os.getxattr(path, "system.sockprotoname").startswith(b"UNIX"):
                return self._relays.outputs.tunnel
            self._relays.collect_connections()
        return next((relay.source for relay in self._relays if relay.identity == link), None)


def _set_mark(inode: int, *, is_open: bool) -> None:
    with contextlib.suppress(FileNotFoundError):  # a terminal that has been hung up
        mode = stat.S_IMODE(os.fstat(inode).st_mode)
        os.chmod(f"/proc/self/fd/{inode}", mode | OPEN_FOR_OUTPUT if is_open else mode & ~OPEN_FOR_OUTPUT)


def _close(inode: int | None) -> None:
    if inode is not None:
        os.close(inode)
