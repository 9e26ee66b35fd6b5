"""Terminal ioctls that only a member of the terminal's session may make, injected into such a process."""

import struct
import termios

from migrated.core.x86 import Call
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import Tracee


def set_foreground(leader: Tracee, number: int, group: int) -> None:
    """Make `group` the foreground process group of the terminal at descriptor `number` of a session leader.

    `leader` must be prepared. Raises OSError.
    """
    with scratch_in(leader) as scratch:
        leader.write(scratch, struct.pack("i", group))
        leader.call(Call.IOCTL, number, termios.TIOCSPGRP, scratch)
