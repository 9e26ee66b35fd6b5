"""Runs a job that holds locks, a port and a program, kills it, and takes all of these at once.

Each line of its input is a step.  Its arguments are a command that starts the job.
"""

import fcntl
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading

JOB = """import fcntl, os, socket, subprocess, sys
for line in sys.stdin:
    exec(line)
    print(globals().get('answer', os.getpid()), flush=True)
"""
LATE_S = 0.3


def job_does(code):
    print(code, file=job.stdin, flush=True)
    return int(job.stdout.readline())


def kill(pid, *helpers):
    """The helpers are late."""
    for helper in helpers:
        os.kill(helper, signal.SIGSTOP)
        threading.Timer(LATE_S, os.kill, (helper, signal.SIGCONT)).start()
    os.kill(pid, signal.SIGKILL)


def take_all(port=0):
    for name in ("inherited", "flocked"):
        fcntl.flock(os.open(name, os.O_RDONLY | os.O_CREAT), fcntl.LOCK_EX | fcntl.LOCK_NB)
    socket.create_server(("127.0.0.1", port)).close()
    return subprocess.call("./program")


os.chdir(tempfile.mkdtemp())
os.chmod(".", 0o777)
with open("program", "w") as program:
    program.write("#!/bin/sh\n")
os.chmod("program", 0o777)
with open("inherited", "w") as inherited:
    if not sys.argv[1:]:  # it would not be placed
        fcntl.flock(inherited, fcntl.LOCK_EX)
    os.chmod("inherited", 0o666)
    command = [*sys.argv[1:], sys.executable, "-ISc", JOB]
    job = subprocess.Popen(
        command, stdin=-1, stdout=-1, text=True, user="om", group="om", pass_fds=[inherited.fileno()]
    )
job_does("")
print("ready", flush=True)
for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(error, flush=True)
