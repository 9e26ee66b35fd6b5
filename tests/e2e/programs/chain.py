"""Prints a hash chain of random numbers and appends it to the file argv[1], so that a repeated or lost step shows.

Lines of input, and each SIGRTMIN, become links of the chain; the line "end" ends it with status 7.
"tree": a new child makes each link.  "large": it has enough memory for pre-copy.
"light": it sleeps between the links, and otherwise never.
"deaf": it polls its input only after its first signal.  The first poll on a host needs the guest shim.
"silent": it prints the chain only at its end.  There it checks its memory and its file.
"""

import hashlib
import os
import select
import signal
import sys
import time

PAGE_BYTES, STEP_S = 4096, 0.02
log = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
ballast = bytearray(b"x") * (48 << 20 if "large" in sys.argv else PAGE_BYTES)
lines: list[bytes] = []
value = ""


def mark(memory: bytearray, line: bytes) -> None:
    at = int(line[:8], 16) % (len(memory) - len(line))
    memory[at : at + len(line)] = line


def link(word: str) -> None:
    global value
    value = hashlib.sha256(f"{value}{word}".encode()).hexdigest()[:16]
    lines.append(line := f"{value} {word}\n".encode())
    mark(ballast, line)
    os.write(log, line)
    if "silent" not in sys.argv:
        os.write(1, line)


def compute() -> str:
    end = time.process_time() + STEP_S
    while time.process_time() < end:
        pass
    return os.urandom(4).hex()


def in_child() -> str:
    reader, writer = os.pipe()
    if not (child := os.fork()):
        os.write(writer, compute().encode())
        os._exit(0)
    os.close(writer)
    word = os.read(reader, 64).decode()
    os.close(reader)
    assert os.waitpid(child, 0)[1] == 0
    return word


def end() -> None:
    expected = bytearray(b"x") * len(ballast)
    for line in lines:
        mark(expected, line)
    if "silent" in sys.argv:
        sys.stdout.buffer.write(b"".join(lines))
    with open(sys.argv[1], "rb") as file:
        sys.exit(7 if ballast == expected and file.readlines() == lines else 1)


signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGRTMIN})
os.write(1, b"ready\n")
pending, is_deaf = b"", "deaf" in sys.argv
while True:
    link(in_child() if "tree" in sys.argv else compute())
    while signal.sigtimedwait({signal.SIGRTMIN}, 0):
        link("signal")
        is_deaf = False
    if not is_deaf and select.select([0], [], [], 10 * STEP_S if "light" in sys.argv else 0)[0]:
        *words, pending = (pending + (os.read(0, 4096) or b"end\n")).split(b"\n")
        for word in words:
            end() if word == b"end" else link(word.decode())
