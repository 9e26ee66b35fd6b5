"""A signal that reached an original at home, on its last steps to the body."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import fcntl
import os
import signal
import struct
import termios

from migrated.core.errors import ProcessGone
from migrated.jail.jail import Jail
from migrated.probe.maps import read_status
from migrated.wire.messages import Signal

_SIGINFO_BYTES = 128
_SI_TKILL = -6
_PASSING_S, _LOOK_S = 10.0, 0.001


def pass_signal(jail: Jail, message: Signal, body: int, master: int) -> None:
    """Have the jail send it: with its siginfo when a program sent it, plain when the kernel did.

    What a key has sent goes to everybody in the foreground, and what lets a job go on to all of that at once, also to
    children that home knows nothing of.  `body`: its PID on this machine; `master`: the terminal's, if there is one.
    """
    if message.group and message.signo == signal.SIGCONT:
        jail.send("signal", signo=message.signo, pid=message.pid or jail.spec.pid, group=True, turn=message.turn)
        return
    if message.group and jail.spec.pgid:
        with contextlib.suppress(OSError):  # it has ended, or its terminal is hung up
            group = os.tcgetpgrp(master) if jail.spec.leads_terminal else _group_of_job(jail, body)
            if group > 1:
                os.killpg(group, message.signo)
        return
    info, pid = message.info, message.pid or jail.spec.pid
    code = struct.unpack_from("i", info, 8)[0] if len(info) == _SIGINFO_BYTES else 0
    if code > 0 or code == _SI_TKILL or not info:
        jail.send("signal", signo=message.signo, pid=pid, turn=message.turn)
    else:
        jail.send("queue", siginfo=base64.b64encode(info).decode(), pid=pid, turn=message.turn)


async def until_passed(jail: Jail) -> None:
    """Wait until the jail has sent all that it was told to.  Raises MosixError, TimeoutError."""
    jail.send("mark")
    async with asyncio.timeout(_PASSING_S):
        while any(fcntl.ioctl(jail.fileno(), termios.TIOCOUTQ, bytes(4))):
            await asyncio.sleep(_LOOK_S)


def _group_of_job(jail: Jail, body: int) -> int:
    """That of the body, or of another if that has ended or left the session; 0 for none."""
    for pid in sorted(jail.pids(), key=lambda pid: pid != body):
        with contextlib.suppress(ProcessGone, ProcessLookupError):
            status = read_status(pid)
            session, group = (int(status[name].split()[-1]) for name in ("NSsid", "NSpgid"))
            if session == jail.spec.sid and (pid == body or group == jail.spec.pgid):
                return os.getpgid(pid)
    return 0
