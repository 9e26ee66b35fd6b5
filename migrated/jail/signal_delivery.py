"""Delivers to the body a signal that home has forwarded from the deputy."""

import asyncio
import contextlib
import fcntl
import os
import signal
import struct
import termios

from migrated.core.errors import ProcessGone
from migrated.jail.interface import TreeJail
from migrated.jail.messages import (
    DeliverSignal,
    MarkRequests,
    QueueSignal,
)
from migrated.probe.maps import read_status
from migrated.wire.messages import Signal

_SIGINFO_BYTES = 128
_SI_TKILL = -6
_DELIVERY_TIMEOUT_S, _POLL_S = 10.0, 0.001


def pass_signal(jail: TreeJail, message: Signal, body: int) -> None:
    """Have the jail deliver the signal: with its siginfo if a process sent it, without if the kernel did.

    A terminal signal goes to the foreground group, and a job's SIGCONT to its whole group, including children unknown
    to home.  `body`: the root's PID on this machine.
    """
    if message.group and message.signo == signal.SIGCONT:
        jail.request(DeliverSignal(message.signo, message.pid or jail.spec.pid, message.turn, group=True))
        return
    if message.group and jail.spec.pgid:
        with contextlib.suppress(OSError):  # it has ended, or its terminal is hung up
            group = os.tcgetpgrp(jail.terminal_fd) if jail.spec.leads_terminal else _group_of_job(jail, body)
            if group > 1:
                os.killpg(group, message.signo)
        return
    info, pid = message.info, message.pid or jail.spec.pid
    code = struct.unpack_from("i", info, 8)[0] if len(info) == _SIGINFO_BYTES else 0
    if code > 0 or code == _SI_TKILL or not info:
        jail.request(DeliverSignal(message.signo, pid, message.turn))
    else:
        jail.request(QueueSignal(info, pid, message.turn))


async def until_signals_delivered(jail: TreeJail) -> None:
    """Wait until the jail has delivered all queued signals.  Raises MosixError, TimeoutError."""
    jail.request(MarkRequests())
    async with asyncio.timeout(_DELIVERY_TIMEOUT_S):
        while any(fcntl.ioctl(jail.fileno(), termios.TIOCOUTQ, bytes(4))):
            await asyncio.sleep(_POLL_S)


def _group_of_job(jail: TreeJail, body: int) -> int:
    """The job's process group on this machine, or 0.  Taken from another member if the body has ended or left."""
    for pid in sorted(jail.pids(), key=lambda pid: pid != body):
        with contextlib.suppress(ProcessGone, ProcessLookupError):
            status = read_status(pid)
            session, group = (int(status[name].split()[-1]) for name in ("NSsid", "NSpgid"))
            if session == jail.spec.sid and (pid == body or group == jail.spec.pgid):
                return os.getpgid(pid)
    return 0
