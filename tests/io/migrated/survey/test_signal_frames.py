"""A freeze for a move waits briefly for a signal handler to return."""

import signal
import subprocess
import sys
import time
from unittest.mock import Mock

import pytest

from migrated.home.freeze import freeze_settled
from migrated.home.tree_locks import TreeLocks
from migrated.probe.status import read_syscall
from migrated.ptrace.freezer import Freezer
from migrated.survey.signal_frames import is_in_handler
from migrated.survey.transient_states import COMPARING_TRIES

pytestmark = pytest.mark.root
PROGRAM = """
import ctypes, signal
libc = ctypes.CDLL(None)
libc.signal(signal.SIGUSR1, libc.getchar)  # this handler returns when it has read a byte
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
while True:
    signal.pause()
"""
READ, PAUSE = 0, 34


def until_in_call(process, number):
    deadline = time.monotonic() + 30
    while read_syscall(process.pid).number != number:
        assert time.monotonic() < deadline
        time.sleep(0.005)


@pytest.mark.parametrize("returns", [True, False])
async def test_a_freeze_waits_for_a_handler_but_not_for_ever(monkeypatch, returns):
    thaws = []

    async def while_thawed(*_):
        thaws.append(True)
        if returns:
            process.stdin.write(b"!")
        until_in_call(process, PAUSE if returns else READ)

    monkeypatch.setattr("migrated.home.freeze.until_settled", while_thawed)
    with subprocess.Popen([sys.executable, "-c", PROGRAM], stdin=subprocess.PIPE, bufsize=0) as process:
        freezer = Freezer.create(process.pid, f"handler-{process.pid}")
        try:
            until_in_call(process, PAUSE)
            assert not is_in_handler([process.pid])
            process.send_signal(signal.SIGUSR1)
            until_in_call(process, READ)
            freezer.enter()
            await freeze_settled(process.pid, freezer, Mock(TreeLocks))
            assert (len(thaws), is_in_handler([process.pid])) == ((1, False) if returns else (COMPARING_TRIES, True))
        finally:
            process.kill()
            freezer.thaw()
            freezer.release()
