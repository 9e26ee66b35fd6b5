"""Holds memory whose contents it can check, and changes it on orders from standard input.  Answers each with a line."""

import ctypes
import mmap
import os
import sys
import zlib

MB = 1 << 20
blocks: list = []
sums: dict = {}
"""By block and offset, the checksum of each megabyte."""
children: list = []


def checksums() -> dict:
    places = ((number, at) for number, block in enumerate(blocks) for at in range(0, len(block), MB))
    return {(number, at): zlib.crc32(blocks[number][at : at + MB]) for number, at in places}


def scramble(block) -> None:
    megabyte = os.urandom(MB)
    for at in range(0, len(block), MB):
        block[at : at + MB] = at.to_bytes(8, "big") + megabyte[8:]


def is_intact() -> bool:
    for orders, _ in children:
        os.write(orders, b"?")
    return all(os.read(answers, 1) == b"y" for _, answers in children) and checksums() == sums


def fork() -> None:
    (asked, orders), (answers, answered) = os.pipe(), os.pipe()
    if os.fork() == 0:
        os.close(orders), children.clear()
        while os.read(asked, 1):
            os.write(answered, b"y" if is_intact() else b"n")
        os._exit(0)
    os.close(asked), os.close(answered)
    children.append((orders, answers))


def obey(order: str, size: str = "0") -> object:
    match order:
        case "random" | "zeros":
            blocks.append(block := mmap.mmap(-1, int(size) * MB, mmap.MAP_PRIVATE))
            scramble(block) if order == "random" else block.write(bytes(len(block)))
            sums.update(checksums())
        case "padded":  # shrinks to a quarter
            blocks.append(block := mmap.mmap(-1, int(size) * MB, mmap.MAP_PRIVATE))
            for _ in range(len(block) // 4096):
                block.write(os.urandom(1024).ljust(4096))
            sums.update(checksums())
        case "heap":
            blocks.extend(os.urandom(MB // 16) for _ in range(int(size) * 16))  # below malloc's threshold for mmap
            sums.update(checksums())
        case "rewrite":
            scramble(blocks[0])
            sums.update(checksums())
        case "discard":  # one whole megabyte, and another page by page
            blocks[0].madvise(mmap.MADV_DONTNEED, MB, MB)
            for at in range(3 * MB, 4 * MB, mmap.PAGESIZE):
                blocks[0].madvise(mmap.MADV_DONTNEED, at, mmap.PAGESIZE)
            sums[0, MB] = sums[0, 3 * MB] = zlib.crc32(bytes(MB))
        case "lock-on-fault":
            address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(blocks[0])))
            return "failed" if ctypes.CDLL(None).mlock2(address, mmap.PAGESIZE, 1) else "ok"
        case "fork":
            fork()
        case "exec":
            os.execv(sys.executable, [sys.executable, __file__, "again"])
        case "proportional":
            with open("/proc/self/smaps_rollup") as rollup:
                return int(rollup.read().split("Pss_Anon:")[1].split()[0]) >> 10
        case "check":
            return "ok" if is_intact() else "wrong"
    return "ok"


print("ready", flush=True)
for line in sys.stdin:
    print(obey(*line.split()), flush=True)
