"""What the daemon reads of real processes: their launchers, and their names."""

import os
import subprocess
import sys

import pytest

from omdiscd.io.program_keys import program_label
from omdiscd.placement.busy_jobs import LAUNCHED_S, busy_job, executable_of

PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
WORK = f"{sys.executable} -c 'import time\nwhile time.process_time() < {LAUNCHED_S}: pass'"


@pytest.mark.parametrize(("earlier_step", "is_launcher"), [(":", True), (WORK, False)], ids=["waits", "has worked"])
def test_a_script_is_a_launcher_unless_its_other_steps_count(earlier_step, is_launcher):
    with subprocess.Popen(["sh", "-c", f"{earlier_step}; sh -c 'echo $$; read line'; :"], **PIPES) as script:
        child = int(script.stdout.readline())
        assert (executable_of(script.pid) in busy_job(child, LAUNCHED_S).launchers) == is_launcher
        assert busy_job(child, LAUNCHED_S / 2).launchers == ()


def test_a_program_that_names_its_main_thread_keeps_its_label(tmp_path):
    (tmp_path / "job.py").write_text(
        "import ctypes, sys; ctypes.CDLL(None).prctl(15, b'Main'); print(); sys.stdin.read()"
    )
    with subprocess.Popen([sys.executable, "-u", tmp_path / "job.py"], **PIPES) as job:
        job.stdout.readline()
        assert program_label(job.pid) == f"{os.path.basename(sys.executable)} job.py"
