"""Keeps the rule of order for calls that bypass the hooks, as those of Go, of static programs and of musl's stdio do.

They are intercepted (core/unhooked_calls.py), and held like the questions that the hooks would have asked.  Reads are
too frequent for that, so a process comes home before it makes an input non-blocking or adds it to an epoll set.
"""

import contextlib
import os
from collections.abc import Callable

from migrated.core import unhooked_calls
from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.core.syscall_rules import is_of_hooks
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.relay.guest_table import GuestRelays
from migrated.relay.input_looks import InputLooks
from migrated.relay.needless_calls import NeedlessCalls
from migrated.relay.output_switches import HoldForRecall, OutputSwitches


class UnhookedUses:
    """Holds those calls for one guest."""

    def __init__(self, relays: GuestRelays, switches: OutputSwitches, looks: InputLooks, recall: HoldForRecall) -> None:
        self._relays, self._switches, self._looks, self._recall = relays, switches, looks, recall
        self._calls = NeedlessCalls()
        self._calls.is_counting = True
        self.is_running = False
        """Otherwise the callers are CRIU's."""

    def holds(self, listener: int, call: InterceptedCall, go_on: Callable[[], None]) -> bool:
        """Whether this is such a call.  `go_on` is then called when it may run, unless its job is recalled."""
        if not self.is_running or is_of_hooks(call.words, call.address):
            return False
        position = unhooked_calls.OUTPUT_POSITIONS.get(call.number)
        polled = unhooked_calls.polled_descriptor(call.number, call.words)
        if polled is not None and self._is_input(call.tid, polled):
            action = "poll an input without the C library"
        elif position is None and not unhooked_calls.is_look(call.number, call.words):
            return False
        elif call.number != unhooked_calls.CLOSE and self._calls.needs_precaution():
            action = "write or poll hundreds of times a second without the C library"
        elif position is None:
            self._looks.hold(listener, call, go_on)
            return True
        else:
            self._switches.hold(listener, call, call.integer(position), go_on)
            return True
        with contextlib.suppress(ProcessGone):
            self._recall(listener, call, Cause.PRECAUTION, action)
        return True

    def _is_input(self, tid: int, fd: int) -> bool:
        with contextlib.suppress(OSError):  # the kernel reports the bad descriptor
            return os.readlink(f"/proc/{tid}/fd/{fd}") in self._relays.open_inputs()
        return False
