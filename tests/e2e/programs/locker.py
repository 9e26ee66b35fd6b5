"""Takes and releases file locks.  Each input line is flock, lockf, byte (locks one byte), give or close, and FILE."""

import fcntl
import os
import sys

files = {name: open(name, "r+") for name in sys.argv[1:]}
print("ready", flush=True)
for line in sys.stdin:
    word, _, name = line.strip().partition(" ")
    if word == "exit":
        sys.exit(0)
    file = files.get(name) or files.setdefault(name, open(name, "r+"))
    try:
        if word == "close":
            files.pop(name).close()
        elif word == "give":
            fcntl.flock(file, fcntl.LOCK_UN)
            fcntl.lockf(file, fcntl.LOCK_UN)
        elif word == "descriptors":
            print(len(os.listdir("/proc/self/fd")), flush=True)
            continue
        elif word == "byte":
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 1 << 30)  # as SQLite does
        else:
            getattr(fcntl, word)(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        print("done", flush=True)
    except OSError as error:
        print(os.strerror(error.errno), flush=True)
