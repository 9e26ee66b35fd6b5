"""`grow.py BYTE MIB STEP_S`: takes 10 MiB for each STEP_S of CPU time, then counts its pages and prints the result."""

import sys
import time


def work(seconds: float) -> None:
    end = time.process_time() + seconds
    while time.process_time() < end:
        sum(range(20000))


byte, size_mib, step_s = int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])
blocks = []
for _ in range(size_mib // 10):
    blocks.append(bytearray([byte]) * (10 << 20))
    work(step_s)
work(0.6)
print(byte, sum(block[::4096].count(byte) for block in blocks))
