"""mapped.py write|read: the writer changes files and names each on its output; the reader then checks its mapping.

The reader maps each file read-only.  The writer changes them in turn by write(2) and by a shared mapping, and keeps
a file of its own mapped.  The reader acknowledges each step through the FIFO `seen`.
"""

import hashlib
import mmap
import os
import sys

STEPS, STEPS_PER_FILE, SIZE = 240, 40, 1 << 16


def content(step):
    return hashlib.pbkdf2_hmac("sha256", b"%d" % step, b"salt", 20_000)


def place(step):
    start = step * 4099 % (SIZE - 32)
    return slice(start, start + 32)


def create(name):
    fd = os.open(name, os.O_RDWR | os.O_CREAT, 0o600)
    os.ftruncate(fd, SIZE)
    return fd


def write():
    with open("seen", "rb", buffering=0) as seen, mmap.mmap(create("own"), SIZE) as own:
        for first in range(0, STEPS, STEPS_PER_FILE):
            fd = create(name := f"shared{first}")
            memory = mmap.mmap(fd, SIZE) if first // STEPS_PER_FILE % 2 else None
            for step in range(first, first + STEPS_PER_FILE):
                own[place(step)] = data = content(step)
                if memory is None:
                    os.pwrite(fd, data, place(step).start)
                else:
                    memory[place(step)] = data
                print(name, step, flush=True)
                assert seen.read(1) == b"."
            if memory is not None:
                memory.close()
            os.close(fd)


def read():
    mapped_name, memory, stale = "", None, 0
    with open("seen", "wb", buffering=0) as seen:
        for name, step in map(str.split, sys.stdin):
            if name != mapped_name:
                with open(mapped_name := name, "rb") as file:
                    memory = mmap.mmap(file.fileno(), SIZE, access=mmap.ACCESS_READ)
            found = memory[place(int(step))]
            seen.write(b".")
            stale += found != content(int(step))
    print(stale, "stale reads")


{"write": write, "read": read}[sys.argv[1]]()
