"""The named fields of /proc/PID/stat are what the kernel says of the process in other ways."""

import os
import signal
import subprocess
from pathlib import Path

from omprotocol.proc_stat import ProcStat


def test_the_fields_of_a_process_with_an_awkward_name(tmp_path):
    (program := tmp_path / os.fsdecode(b"a) S (\xff")).symlink_to("/bin/sleep")
    with subprocess.Popen([program, "60"], env={"A": "b"}, process_group=0) as job:
        os.setpriority(os.PRIO_PROCESS, job.pid, 19)
        job.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, job.pid, os.WSTOPPED)
        stat, arguments = ProcStat.read(job.pid), Path(f"/proc/{job.pid}/cmdline").read_bytes()
        job.kill()
        os.waitid(os.P_PID, job.pid, os.WEXITED | os.WNOWAIT)
        ended = ProcStat.read(job.pid)
    assert (stat.name, stat.command, stat.state) == (b"a) S (\xff", "a) S (\ufffd", "T")
    assert (stat.ppid, stat.pgrp, stat.session) == (os.getpid(), job.pid, os.getsid(0))
    assert (stat.nice, stat.num_threads, stat.exit_signal) == (19, 1, signal.SIGCHLD)
    assert (ended.state, ended.exit_code, ended.start_ticks) == ("Z", signal.SIGKILL, stat.start_ticks)
    assert stat.arg_end - stat.arg_start == len(arguments)
