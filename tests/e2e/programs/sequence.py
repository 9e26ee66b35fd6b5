"""Appends 1, 2, 3 ... to the file argv[1], one per line, so that a second running copy would show in the file.

It appends when asked on its standard input, and also every few milliseconds unless the argument "quiet" follows.  With
"tree" a child does the work, and the parent relays input, output and exit status.  With "large" it has enough
memory for pre-copy.  With "deaf" it never polls its input, for which it would need its guest shim.
"""

import os
import select
import sys
import time

log = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
quiet = "quiet" in sys.argv
count = 0
ballast = bytearray(b"x") * (40 << 20 if "large" in sys.argv else 0)


def step() -> int:
    global count
    count += 1
    os.write(log, f"{count}\n".encode())
    return count


def be_parent() -> None:
    """Fork and return in the child; the parent relays the child's standard input and output."""
    words, to_child = os.pipe()
    from_child, answers = os.pipe()
    child = os.fork()
    if child == 0:
        os.dup2(words, 0), os.dup2(answers, 1)
        os.closerange(words, answers + 1)
        return
    os.close(words), os.close(answers)
    while ready := select.select([0, from_child], [], [])[0]:
        for source in ready:
            part = os.read(source, 4096)
            if not part:
                os.close(to_child)
                os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) & 255)
            os.write(1 if source == from_child else to_child, part)


if "tree" in sys.argv:
    be_parent()
os.write(1, b"ready\n")
pending = b""
while "deaf" in sys.argv:
    time.sleep(0.004)
    step()
while True:
    if not select.select([0], [], [], None if quiet else 0.004)[0]:
        step()
        continue
    part = os.read(0, 4096)
    if not part:
        os._exit(3)
    *lines, pending = (pending + part).split(b"\n")
    for line in lines:
        if line.startswith(b"exit"):
            os._exit(int(line.split()[1]) if ballast.count(b"x") == len(ballast) else 1)
        os.write(1, f"{step()}\n".encode())
