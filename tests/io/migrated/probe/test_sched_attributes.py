"""A process may exit while its attributes are read."""

import os
import subprocess

import pytest

from migrated.probe.sched_attributes import Attributes, add_process_attributes


def test_a_process_without_memory_counts_as_ended():
    with subprocess.Popen(["true"]) as child:
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        with pytest.raises(ProcessLookupError):
            add_process_attributes(child.pid, Attributes())
