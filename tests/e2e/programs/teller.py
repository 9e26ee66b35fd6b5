"""teller.py DEED CHANNEL: a worker on node 2 does something and tells its parent, which checks at once that it is done.

Prints how many of the rounds it was not.
"""

import fcntl
import multiprocessing
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile

ROUNDS = 60
DEED, CHANNEL = sys.argv[1:]
kept = []


def do(turn):
    if DEED == "write program":
        shutil.copy("/bin/true", "program")
    elif DEED == "close inherited":
        inherited[turn].close()
    elif DEED == "listen":
        kept.append(socket.create_server(("127.0.0.1", 0)))
        os.symlink(str(kept[-1].getsockname()[1]), f"port{turn}")
    elif DEED == "bind":
        kept.append(socket.socket(type=socket.SOCK_DGRAM))
        kept[-1].bind(("127.0.0.1", 0))
        os.symlink(str(kept[-1].getsockname()[1]), f"port{turn}")
    elif DEED == "lockf for reading":
        with open("file") as file:
            kept.append(os.dup(file.fileno()))
            fcntl.lockf(file, fcntl.LOCK_SH, 1, 1 << 30)  # like SQLite, which is not recalled
    else:
        with open("file", "r+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)


def check(turn):
    """Raises OSError if the deed is not done."""
    if DEED == "write program":
        subprocess.run(["./program"], check=True)
    elif DEED == "listen":
        socket.create_connection(("127.0.0.1", int(os.readlink(f"port{turn}")))).close()
    elif DEED == "bind":
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.connect(("127.0.0.1", int(os.readlink(f"port{turn}"))))
            client.send(b"a refusal is reported by the next call")
            client.send(b"")
    else:
        with open(f"file{turn}" if DEED == "close inherited" else "file", "r+") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def work(parent):
    for turn in range(ROUNDS):
        parent.recv()
        do(turn)
        if CHANNEL == "socket":
            parent.send("done")
        elif CHANNEL == "signal":
            os.kill(os.getppid(), signal.SIGUSR1)
        else:
            os.mkdir(f"done{turn}")
    parent.recv()


def hear(turn):
    if CHANNEL == "socket":
        ours.recv()
    elif CHANNEL == "signal":
        signal.sigwait({signal.SIGUSR1})
    else:
        while not os.path.exists(f"done{turn}"):
            assert worker.is_alive()


os.chdir(tempfile.mkdtemp())
os.mknod("file")
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
inherited = [open(f"file{turn}", "w") for turn in range(ROUNDS if DEED == "close inherited" else 0)]
for file in inherited:
    fcntl.flock(file, fcntl.LOCK_EX)
ours, theirs = multiprocessing.Pipe()
worker = multiprocessing.get_context("fork").Process(target=work, args=(theirs,), daemon=True)
worker.start()
for file in (*inherited, theirs):
    file.close()
subprocess.run(["migrate", str(worker.pid), "2"], check=True, stdout=subprocess.DEVNULL)
early = 0
for turn in range(ROUNDS):
    ours.send("go")
    hear(turn)
    try:
        check(turn)
    except OSError:
        early += 1
ours.send("end")
worker.join()
print(early)
