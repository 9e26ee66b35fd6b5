"""Runs a test in a PID namespace of its own.

A restore in place creates a child or thread by setting the kernel's id counter. On the machine's own counter, a fork of
another test can take that id and keep it. The nodes of a virtual cluster have their own counters already.
"""

import functools
import inspect
import os
import subprocess
import sys

_INSIDE = "OPENMOSIX_TEST_IN_PID_NAMESPACE"
_UNSHARE = ["unshare", "--pid", "--mount-proc", "--kill-child"]
_INIT = ["sh", "-c", '"$@"; exit', "init"]  # reaps orphans while it waits
_PYTEST = [sys.executable, "-m", "pytest", "--noconftest", "-p", "no:cacheprovider"]  # keeps the label of this run


def in_own_pid_namespace(test):
    """Decorator for a test without arguments. Needs root."""
    if _INSIDE in os.environ:
        return test

    @functools.wraps(test)
    def run() -> None:
        command = [*_UNSHARE, *_INIT, *_PYTEST, f"{inspect.getfile(test)}::{test.__name__}"]
        status = subprocess.call(command, env={**os.environ, _INSIDE: "1"}, timeout=60)
        assert status == 0, "the test's report is in the captured output"

    return run
