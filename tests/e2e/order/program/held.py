"""held.py READER TURN: a child on node 2 prints lines to a pipe, passes the TURN, and computes.

The pipe's READER is a process that "polls" it, that "blocks" in a read, or that blocks with a "handler".  Prints
whether the lines were still held after the turn, and how many of them the first read has found.
"""

import os
import select
import signal
import subprocess
import sys
import tempfile
import time

_LINES = 50


def _read(reader, kind, report):
    signal.signal(signal.SIGINT, signal.default_int_handler if kind == "handler" else signal.SIG_DFL)
    if kind == "polls":
        select.select([reader], [], [], 60)
    os.write(report, b"%d" % os.read(reader, 1 << 20).count(b"\n"))
    os._exit(0)


def _work(writer, turn):
    state = os.open("state", os.O_WRONLY)
    os.write(state, b"r")
    while not os.path.exists("go"):
        time.sleep(0.01)
    for _ in range(_LINES):
        os.write(writer, bytes(2000) + b"\n")
    os.write(state if turn == "contents" else 0, b"t")
    while not os.path.exists("seen"):
        sum(range(100000))
    os._exit(0)


def main(kind, turn):
    os.chdir(tempfile.mkdtemp())
    open("state", "x").close()
    reader, writer = os.pipe()
    reported, report = os.pipe()
    if not (reading := os.fork()):
        os.close(writer)
        _read(reader, kind, report)
    os.close(reader), os.close(report)
    master, slave = os.openpty()
    if not (child := os.fork()):
        os.close(master), os.close(reported), os.dup2(slave, 0), os.dup2(slave, 2), os.close(slave)
        _work(writer, turn)
    os.close(writer)
    while not os.stat("state").st_size:
        time.sleep(0.01)
    subprocess.run(["migrate", str(child), "2"], check=True, stdout=subprocess.DEVNULL)
    os.mkdir("go")
    while os.stat("state").st_size < 2 and not select.select([master], [], [], 0.001)[0]:
        pass
    is_held = not select.select([reported], [], [], 1)[0]
    os.mkdir("seen")
    lines = int(os.read(reported, 9))
    print(f"held, then {lines} at once" if is_held else "passed on")
    os.waitpid(reading, 0), os.waitpid(child, 0)


main(*sys.argv[1:])
