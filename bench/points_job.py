"""The job of `bench.points`.  usage: points_job.py MIB SECONDS

It writes to all its memory in turn, and prints ten lines a second, so that a recovery point is always wanted.  Its last
line is the share of the time in which it has run.
"""

import sys
import time

PAGE_BYTES, STANDSTILL_S, LINE_S = 4096, 0.005, 0.1


def main() -> None:
    """Start to count after the first line of input."""
    memory = bytearray(b"x") * (int(sys.argv[1]) << 20)
    print("ready", flush=True)
    input()
    began = last = printed = time.monotonic()
    stood_s, at = 0.0, 0
    while (now := time.monotonic()) < began + float(sys.argv[2]):
        if now - last > STANDSTILL_S:
            stood_s += now - last
        if now - printed > LINE_S:
            print("working", flush=True)
            printed = now
        last, at = now, (at + PAGE_BYTES) % len(memory)
        memory[at] ^= 1
    print(1 - stood_s / (last - began))


if __name__ == "__main__":
    main()
