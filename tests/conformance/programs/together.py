"""The parent of several rows, which move with it as one process tree.

Its argument is a JSON list of [command, directory, input, output, status]; the last three are descriptors, and the exit
status of the row is written to the last.
"""

import contextlib
import json
import os
import subprocess
import sys

reports = {}
children = []
for command, directory, stdin, stdout, status in json.loads(sys.argv[1]):
    with open(f"{directory}/stderr", "w") as stderr:
        children.append(subprocess.Popen(command, cwd=directory, stdin=stdin, stdout=stdout, stderr=stderr))
    os.close(stdin)
    os.close(stdout)
    reports[children[-1].pid] = status
while reports:
    pid, status = os.wait()
    # The runner no longer listens to a row that has failed.
    with contextlib.suppress(BrokenPipeError), open(reports.pop(pid), "w") as report:
        print(os.waitstatus_to_exitcode(status), file=report)
