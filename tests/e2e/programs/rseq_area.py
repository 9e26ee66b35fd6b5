"""rseq_area.py MIB SHARED_MIB: has an rseq area of 33 bytes, in the middle of so much memory.

The line "mark" sets the bytes that Linux 7.0 may set.  Each line is answered by those bytes, and by whether the memory
around the area is intact.  The C library must not have registered an area of its own.
"""

import ctypes
import mmap
import sys

SYS_RSEQ, SIGNATURE = 334, 0x53053053
FLAGS, SLICE_GRANTED = 16, 29

size = int(sys.argv[1]) << 20
memory, shared = mmap.mmap(-1, size, mmap.MAP_PRIVATE), mmap.mmap(-1, int(sys.argv[2]) << 20)
memory.write(b"x" * size)
shared.write(b"x" * len(shared))
area = size // 2 + 64
memory[area : area + 32] = bytes(32)

address = ctypes.addressof(ctypes.c_char.from_buffer(memory)) + area
assert ctypes.CDLL(None).syscall(SYS_RSEQ, ctypes.c_void_p(address), 33, 0, SIGNATURE) == 0
print("ready", flush=True)
for line in sys.stdin:
    if line == "mark\n":
        memory[area + FLAGS], memory[area + SLICE_GRANTED] = 16, 1
    is_intact = memory[:area] + memory[area + 32 :] == b"x" * (size - 32)
    print(memory[area + FLAGS], memory[area + SLICE_GRANTED], is_intact, flush=True)
