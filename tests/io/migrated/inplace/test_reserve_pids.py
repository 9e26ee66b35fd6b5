"""Reserving PIDs in a shim, which has other threads."""

import subprocess
import sys

import pytest

BESIDE_A_BUSY_THREAD = """
import sys, threading
from migrated.inplace.reserve_pids import ReservedPids
from migrated.linux.fork_with_pid import unused_pid_range

def spin():
    while True:
        pass

sys.setswitchinterval(1e-6)
threading.Thread(target=spin, daemon=True).start()
ReservedPids(unused_pid_range()[:50]).close()
"""


@pytest.mark.root
def test_a_pid_is_released_although_another_thread_has_asked_for_the_gil() -> None:
    subprocess.run([sys.executable, "-c", BESIDE_A_BUSY_THREAD], check=True, timeout=60)
