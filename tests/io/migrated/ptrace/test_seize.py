"""Seizing a tree in which a process is exiting."""

import subprocess
import sys

from migrated.probe.maps import read_status, read_threads
from migrated.ptrace.seize import release_all, seize_tree

ENDS_MAIN_THREAD = """
import ctypes, threading, time
def outlive():
    while "State:\\tZ" not in open("/proc/self/status").read():
        time.sleep(0.005)
    print(flush=True), input()
threading.Thread(target=outlive).start()
ctypes.CDLL(None).pthread_exit(0)
"""


def test_a_process_whose_main_thread_has_ended_is_left_out_with_all_its_threads() -> None:
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as root,
        subprocess.Popen(
            [sys.executable, "-c", ENDS_MAIN_THREAD], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as other,
    ):
        try:
            other.stdout.readline()
            tree = seize_tree([root.pid, other.pid])
            release_all(tree[root.pid])
            assert list(tree) == [root.pid]
            assert [read_status(tid)["TracerPid"] for tid in read_threads(other.pid)] == ["0", "0"]
        finally:
            other.kill()
