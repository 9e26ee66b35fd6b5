"""Which processes count as other holders of a tree's pipe."""

import os
import subprocess

from migrated.probe.pipe_peers import flags_elsewhere
from migrated.survey.check import survey


def test_a_child_forked_since_the_survey_is_no_other_reader() -> None:
    script = "echo; read line; (echo; read line); :"
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as shell:
        shell.stdout.readline()
        found = survey(shell.pid)
        shell.stdin.write(b"\n")
        shell.stdout.readline()
        (key,) = (entry.key for entry in found.descriptors if entry.fd == 0)
        assert [(pid, flags & os.O_ACCMODE) for pid, flags in flags_elsewhere(found)[key]] == [
            (os.getpid(), os.O_WRONLY)
        ]
