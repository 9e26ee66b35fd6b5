"""Counts CPU time, wake-ups, system calls and page faults in a cgroup by process name, with perf.

Unlike /proc, this includes the helpers that have ended.
"""

import contextlib
import os
import subprocess
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

COLUMNS = {
    "cpu-clock": "CPU, ms",
    "sched:sched_switch": "wake-ups",
    "raw_syscalls:sys_enter": "system calls",
    "page-faults": "page faults",
}
_EVENTS = [
    *("-e", "cpu-clock/period=250000/", "-e", "page-faults/period=10/", "-e", "raw_syscalls:sys_enter"),
    *("-e", "sched:sched_switch", "--filter", "prev_state & 255"),  # it sleeps, and was not preempted
]
_PERF = ["unshare", "--mount", "perf"]  # it mounts tracefs if that is missing
_WAIT = ["sh", "-c", "echo >&2; exec cat"]
"""Says that perf is recording, and ends it when standard input is closed."""


@contextlib.contextmanager
def counted(group: Path) -> Iterator[dict[str, Counter[str]]]:
    """Yields a table by name and event, which is filled at the end.  Raises CalledProcessError if perf fails.

    `group`: the directory of a version 2 cgroup.
    """
    table: dict[str, Counter[str]] = defaultdict(Counter)
    name = group.relative_to(next(filter(os.path.ismount, group.parents)))
    record = [*_PERF, "record", "-q", "-B", "-N", "-m", "8M", "-a", *_EVENTS, "-G", str(name), "-o", "-", "--", *_WAIT]
    with tempfile.NamedTemporaryFile() as data:
        with subprocess.Popen(record, stdin=subprocess.PIPE, stdout=data, stderr=subprocess.PIPE) as perf:
            assert perf.stderr is not None
            if (first := perf.stderr.readline()) != b"\n":
                raise subprocess.CalledProcessError(perf.wait(), record, stderr=first + perf.stderr.read())
            yield table
        data.seek(0)
        script = [*_PERF, "script", "-i", "-", "-F", "comm,period,event"]
        lines = subprocess.run(script, stdin=data, capture_output=True, text=True, check=True).stdout.splitlines()
    for command, period, event in (line.strip().rsplit(maxsplit=2) for line in lines):
        kind = event.partition("/")[0].rstrip(":")
        table[command][kind] += int(period) / (1e6 if kind == "cpu-clock" else 1)
