"""Inject a descriptor of the calling process into a deputy that is stopped by ptrace."""

import contextlib
import fcntl
import socket
from collections.abc import Mapping

from migrated.core.x86 import Call
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Deputy
from migrated.linux.syscalls import copy_descriptor
from migrated.ptrace.scratch import receive_descriptor
from migrated.ptrace.tracee import Tracee


def inject_descriptor(main: Tracee, pid: int, deputy: Deputy, fd: int) -> int:
    """Copy `fd` into the deputy `pid` and return its number there.

    `main`: the deputy's prepared main thread. Raises OSError, ProcessGone.
    """
    with contextlib.closing(DeputyChannel.open(pid, deputy)) as channel:
        channel.hand_over(fd)
    try:
        return receive_descriptor(main, deputy.deputy_fd, deputy.stack)  # drops the commands that it has not read
    except OSError:
        with socket.socket(fileno=copy_descriptor(pid, deputy.deputy_fd)) as end, contextlib.suppress(BlockingIOError):
            while end.recv(1, socket.MSG_DONTWAIT):  # or the next injection would get this descriptor
                pass
        raise


def inject_descriptor_at(main: Tracee, pid: int, deputy: Deputy, fd: int, numbers: Mapping[int, int]) -> None:
    """Copy `fd` into the deputy at each of `numbers`, which maps a descriptor number to O_CLOEXEC or 0."""
    arrived = inject_descriptor(main, pid, deputy, fd)
    # The received descriptor may occupy one of the wanted numbers, so move it above them first.
    spare = main.call(Call.FCNTL, arrived, fcntl.F_DUPFD, max(numbers) + 1)
    main.call(Call.CLOSE, arrived)
    for number, flags in numbers.items():
        main.call(Call.DUP3, spare, number, flags)
    main.call(Call.CLOSE, spare)
