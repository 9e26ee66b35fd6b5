"""A parent, a child and a grandchild, connected by internal pipes.

All three answer each word with their ids and with counters in shared memory.  At the end each waits for its child.
"""

import mmap
import os
import signal
import sys

memory = mmap.mmap(-1, 4096)
log = open(sys.argv[1], "a", buffering=1)


def serve(depth: int, words: int, answers: int) -> None:
    """Pass each word to a child and answer with its reply."""
    signal.signal(signal.SIGUSR1, lambda number, frame: log.write(f"{depth} caught\n"))
    child, to_child, from_child = 0, -1, -1
    if depth:
        reader, to_child = os.pipe()
        from_child, writer = os.pipe()
        child = os.fork()
        if child == 0:
            for number in (to_child, from_child, words, answers):
                os.close(number)
            serve(depth - 1, reader, writer)
            os._exit(10 + depth)
        os.close(reader), os.close(writer)
    while data := os.read(words, 4096):
        memory[depth] += 1
        below = b""
        if child:
            os.write(to_child, data)
            below = b" " + os.read(from_child, 4096)
        ids = f"{os.getpid()}<{os.getppid()}/{os.getpgrp()}/{os.getsid(0)}:{memory[depth]}{memory[2]}"
        os.write(answers, ids.encode() + below.rstrip() + b"\n" * (answers == 1))
    if child:
        os.close(to_child)
        log.write(f"{depth} waited {os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])}\n")


print("ready", flush=True)
serve(2, 0, 1)
sys.exit(5)
