"""A SIGSTOP that arrives during an injected call takes effect afterwards, unless a SIGCONT has followed it."""

import os
import signal
import subprocess
import sys
import time

import pytest

from migrated.core.x86 import Call
from migrated.probe.status import state_of
from migrated.ptrace.seize import release_all, seize_all

pytestmark = pytest.mark.root
PROGRAM = """
import threading, time
for _ in range(200):
    threading.Thread(target=time.sleep, args=(999,), daemon=True).start()
print(flush=True)
print(input(), flush=True)
"""
"""The threads that are released first take a pending SIGCONT before the main thread is released."""


@pytest.mark.parametrize("is_continued", [False, True])
def test_the_later_signal_wins(is_continued):
    with subprocess.Popen([sys.executable, "-c", PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            threads = seize_all(process.pid)
            threads[0].prepare()
            os.kill(process.pid, signal.SIGSTOP)
            threads[0].call(Call.GETPID)
            if is_continued:
                os.kill(process.pid, signal.SIGCONT)
            threads[0].put_back()
            release_all(threads)
            deadline = time.monotonic() + 30
            while not is_continued and state_of(process.pid) != "T":
                assert time.monotonic() < deadline
                time.sleep(0.005)
            if not is_continued:
                os.kill(process.pid, signal.SIGCONT)
            assert process.communicate(b"on\n", timeout=10)[0] == b"on\n"
        finally:
            process.kill()
