"""Inject a descriptor of the calling process into a deputy that is stopped by ptrace."""

from __future__ import annotations

import fcntl
import socket
import struct
from collections.abc import Mapping

from migrated.core.x86 import Call
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Deputy
from migrated.ptrace.tracee import Tracee

_CONTROL_BYTES = 24


def inject_descriptor(main: Tracee, pid: int, deputy: Deputy, fd: int) -> int:
    """Copy `fd` into the deputy `pid` and return its number there.

    `main`: the deputy's prepared main thread. Raises OSError, ProcessGone.
    """
    scratch, control = deputy.stack, deputy.stack + 128
    channel = DeputyChannel.open(pid, deputy)
    try:
        channel.hand_over(fd)
    finally:
        channel.close()
    # struct msghdr, its one struct iovec at 64, a byte at 96, the control message with the descriptor at 128
    header = struct.pack("7Q8x2Q", 0, 0, scratch + 64, 1, control, _CONTROL_BYTES, 0, scratch + 96, 1)
    while True:  # commands that a stopped deputy has not read come first, and are dropped
        main.write(scratch, header.ljust(128 + _CONTROL_BYTES, b"\0"))
        main.call(Call.RECVMSG, deputy.deputy_fd, scratch, socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC)
        length, number = struct.unpack("Q8xi", main.read(control, 20))
        if length:
            return int(number)


def inject_descriptor_at(main: Tracee, pid: int, deputy: Deputy, fd: int, numbers: Mapping[int, int]) -> None:
    """Copy `fd` into the deputy at each of `numbers`, which maps a descriptor number to O_CLOEXEC or 0."""
    arrived = inject_descriptor(main, pid, deputy, fd)
    # The received descriptor may occupy one of the wanted numbers, so move it above them first.
    spare = main.call(Call.FCNTL, arrived, fcntl.F_DUPFD, max(numbers) + 1)
    main.call(Call.CLOSE, arrived)
    for number, flags in numbers.items():
        main.call(Call.DUP3, spare, number, flags)
    main.call(Call.CLOSE, spare)
