"""Crowds a node for bench/sizes.py: `python3 sizes_crowd.py USER PROCESSES DESCRIPTORS BUSY_JOBS`, as root.

Prints the daemon's CPU seconds as a JSON list: in each second while all is idle, for one `mps -p`, and the most that
its loop has used between two answers.
"""

import contextlib
import json
import os
import pwd
import socket
import subprocess
import sys
import time
from pathlib import Path

_IDLE_S, _WATCHED_S, _PAUSE_S = 5.0, 12.0, 0.005
_ASKED = 5
_BUSY = "import os, socket\nown = os.pipe(), socket.socketpair()\nos.nice(19)\nwhile own: pass"
"""Every event loop has a pipe or a socket pair of its own, for which a survey must look in all other processes."""


def _cpu_s(daemon: int, *, of_loop: bool) -> float:
    threads = Path(f"/proc/{daemon}/task").glob(str(daemon) if of_loop else "*")
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


def longest_stretch_s(daemon: int) -> float:
    """An upper bound.  With real-time priority, a busy machine does not stretch the pauses between the questions."""
    with contextlib.suppress(PermissionError):  # the cgroup has no real-time share
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    with socket.socket(socket.AF_UNIX) as control:
        control.connect("/run/openmosix/control")
        lines, longest_s, end_s = control.makefile("rwb", 0), 0.0, time.monotonic() + _WATCHED_S
        before_s = _cpu_s(daemon, of_loop=True)
        while time.monotonic() < end_s:
            time.sleep(_PAUSE_S)
            lines.write(b'{"v":1,"verb":"away"}\n')
            lines.readline()
            used_s = _cpu_s(daemon, of_loop=True)
            longest_s, before_s = max(longest_s, used_s - before_s), used_s
    return longest_s


def idle_share(daemon: int) -> float:
    """The share of a processor.  The first seconds do not count, since the daemon then meets the new processes."""
    time.sleep(_IDLE_S)
    before_s = _cpu_s(daemon, of_loop=False)
    time.sleep(_IDLE_S)
    return (_cpu_s(daemon, of_loop=False) - before_s) / _IDLE_S


def one_process_s(daemon: int, pid: int) -> float:
    """The least of several, since the daemon's periodic work can fall into any."""
    costs_s = []
    for _ in range(_ASKED):
        before_s = _cpu_s(daemon, of_loop=False)
        subprocess.run(["mps", "--json", "-p", str(pid)], check=True, stdout=subprocess.DEVNULL)
        costs_s.append(_cpu_s(daemon, of_loop=False) - before_s)
    return min(costs_s)


def main() -> None:
    """Measure, and end the processes."""
    user, (processes, descriptors, busy_jobs) = pwd.getpwnam(sys.argv[1]), map(int, sys.argv[2:])
    daemon = int(Path("/run/openmosix/omdiscd.pid").read_text())
    held = [os.open(os.devnull, os.O_RDONLY) for _ in range(descriptors // processes)]
    with contextlib.ExitStack() as running:

        def start(*argv: str, fds: list[int]) -> int:
            process = subprocess.Popen(argv, pass_fds=fds, user=user.pw_uid, group=user.pw_gid, extra_groups=())
            running.callback(running.enter_context(process).kill)
            return process.pid

        idle = [start("sleep", "3600", fds=held) for _ in range(processes)]
        start("nomig", "sleep", "3600", fds=[])
        figures = [idle_share(daemon), one_process_s(daemon, idle[0])]
        for _ in range(busy_jobs):
            start(sys.executable, "-Sc", _BUSY, fds=[])
        print(json.dumps([*figures, longest_stretch_s(daemon)]))


if __name__ == "__main__":
    main()
