"""What only a process of the session itself can do to its terminal, done by a held one."""

from __future__ import annotations

import struct
import termios

from migrated.core.x86 import Call
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import Tracee


def set_foreground(leader: Tracee, number: int, group: int) -> None:
    """Have the prepared leader of a session put `group` into the foreground of its terminal.  Raises OSError."""
    with scratch_in(leader) as scratch:
        leader.write(scratch, struct.pack("i", group))
        leader.call(Call.IOCTL, number, termios.TIOCSPGRP, scratch)
