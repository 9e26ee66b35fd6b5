"""`start_placed.py NODE PID_FILE PROGRAM ...`: has the program placed, as `mosrun` does, but changes nothing else."""

import json
import os
import signal
import socket
import sys

node, pid_file, *command = sys.argv[1:]
with open(pid_file, "w") as file:
    file.write(str(os.getpid()))
with socket.socket(socket.AF_UNIX) as daemon, daemon.makefile() as answers:
    daemon.connect("/run/openmosix/control")
    order = {"to": int(node), "program": os.path.realpath(command[0])}
    daemon.sendall(json.dumps({"v": 1, "verb": "process.place", "args": order}).encode() + b"\n")
    if not (answer := json.loads(answers.readline()))["ok"]:
        sys.exit(f"process.place: {answer}")
for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
    signal.signal(ignored_by_python, signal.SIG_DFL)
os.execv(command[0], command)
