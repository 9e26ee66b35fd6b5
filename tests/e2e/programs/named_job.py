"""Uses the name in its first argument for its files.  For each file ask-N, it writes what it sees of them to told-N.

It ends instead if the file end exists.  With a second argument it cannot move, for a reason that contains the name.
"""

import itertools
import os
import sys
import time

name = os.fsencode(sys.argv[1])
file = os.open(name + b".data", os.O_RDWR | os.O_CREAT)
if sys.argv[2:]:
    os.link(name + b".data", name + b".link")
    os.open(name + b".link", os.O_RDONLY)
    os.unlink(name + b".data")
    os.unlink(name + b".link")
print("ready", flush=True)
for turn in itertools.count():
    while not os.path.exists(f"ask-{turn}"):
        time.sleep(0.05)
    if os.path.exists("end"):
        break
    os.write(file, b"x")
    with open("/proc/self/comm", "rb") as comm, open("/proc/self/cmdline", "rb") as arguments:
        seen = comm.read(), arguments.read(), os.getcwdb(), os.stat(name + b".data").st_size - turn
    with open("draft", "w") as draft:
        draft.write(ascii(seen))
    os.rename("draft", f"told-{turn}")
