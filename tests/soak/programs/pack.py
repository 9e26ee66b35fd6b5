"""Compresses the files of in/ into out/ and removes each original, as gzip does.  With "check": is each still there?"""

import gzip
import hashlib
import os
import sys
import zlib
from pathlib import Path

COUNT = 24


def text(number: int) -> bytes:
    return b"".join(b"%d\n" % (line * line % 1000003) for line in range(number, number + 150000))


def pack() -> None:
    for number in range(COUNT):
        with open(f"out/{number}.gz", "wb") as packed:
            packed.write(gzip.compress(Path(f"in/{number}").read_bytes(), mtime=0))
            packed.flush()
            os.fsync(packed.fileno())
        os.unlink(f"in/{number}")
    print(hashlib.sha256(b"".join(Path(f"out/{number}.gz").read_bytes() for number in range(COUNT))).hexdigest())


def is_there(number: int) -> bool:
    if os.path.exists(f"in/{number}"):
        return Path(f"in/{number}").read_bytes() == text(number)
    try:
        return gzip.decompress(Path(f"out/{number}.gz").read_bytes()) == text(number)
    except (OSError, EOFError, zlib.error):
        return False


if sys.argv[1:] == ["prepare"]:
    os.mkdir("in")
    os.mkdir("out")
    for number in range(COUNT):
        Path(f"in/{number}").write_bytes(text(number))
elif sys.argv[1:] == ["check"]:
    if lost := [number for number in range(COUNT) if not is_there(number)]:
        sys.exit(f"these texts are neither in in/ nor in out/: {lost}")
else:
    pack()
