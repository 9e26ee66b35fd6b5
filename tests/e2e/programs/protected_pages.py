"""protected_pages.py MIB: has pages of each protection, and MIB of ordinary memory.

For each line of input it checks and rewrites them.
"""

import ctypes
import hashlib
import mmap
import os
import sys
import time

libc = ctypes.CDLL(None)
PROTECTIONS = {"---p": 0, "r--p": 1, "-w-p": 2, "rw-p": 3, "r-xp": 5}


class Area:
    def __init__(self, flags, size):
        self.flags, self.memory = flags, mmap.mmap(-1, size, mmap.MAP_PRIVATE)
        self.address = ctypes.addressof(ctypes.c_char.from_buffer(self.memory))
        self.fill()

    def protect(self, flags):
        assert libc.mprotect(ctypes.c_void_p(self.address), len(self.memory), PROTECTIONS[flags]) == 0

    def sample(self):
        return hashlib.sha256(self.memory[::1021]).digest()

    def fill(self):
        for at in range(0, len(self.memory), mmap.PAGESIZE):
            self.memory[at : at + mmap.PAGESIZE] = os.urandom(16) * (mmap.PAGESIZE // 16)
        self.expected = self.sample()
        self.protect(self.flags)

    def check(self):
        with open("/proc/self/maps") as maps:
            below = [line.split()[1] for line in maps if int(line.partition("-")[0], 16) <= self.address]
        assert below[-1] == self.flags, f"{self.flags} has become {below[-1]}"
        self.protect("rw-p")
        assert self.sample() == self.expected, f"the pages with {self.flags} have changed"


areas = [Area(flags, 3 * mmap.PAGESIZE) for flags in PROTECTIONS]
if size := int(sys.argv[1]) << 20:
    areas += [Area("rw-p", size), Area("r--p", 4 << 20)]
print("ready", flush=True)
for _ in sys.stdin:
    for area in areas:
        area.check()
        area.fill()
    assert time.clock_getres(time.CLOCK_MONOTONIC) > 0
    print("intact", flush=True)
sys.exit(7)
