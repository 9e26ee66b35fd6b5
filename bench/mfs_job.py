"""The process that `bench/mfs.py` measures.  It runs on the system's Python, and imports nothing of openMosix.

Each line of input, "OPERATION DIRECTORY FILES", is answered with the seconds that the operation took.  A wrong result
ends the process.
"""

import os
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterable

SMALL_BYTES = 4096
LARGE_BYTES_PER_FILE = 32 << 10
"""The size of a large file, for each small one."""
_FILES_PER_DIRECTORY = 100
_BLOCK_BYTES = 1 << 20
_CONTENTS = random.Random(1).randbytes(SMALL_BYTES)


def _shuffled(numbers: Iterable[int]) -> list[int]:
    random.Random(1).shuffle(result := list(numbers))
    return result


def _expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise ValueError(f"{what} is wrong")


class FileWork:
    """The operations in one directory.  Those that read use the small files in a random order, as a loader does."""

    def __init__(self, directory: str, files: int) -> None:
        self._at, self._files, self._large_bytes = directory, files, files * LARGE_BYTES_PER_FILE

    def _paths(self, tree: str) -> list[str]:
        return [f"{self._at}/{tree}/{n // _FILES_PER_DIRECTORY}/{n}" for n in _shuffled(range(self._files))]

    def prepare(self) -> None:
        """Each operation that reads has files of its own, so that it finds nothing in a cache."""
        for tree in ("stat", "list", "read"):
            self.create(tree)
        for name in ("large", "scattered"):
            self.write_large(name)

    def warm_up(self) -> None:
        """A host has to fetch ls, which is not what `list_long` is to measure."""
        subprocess.run(["ls", "-l", self._at], check=True, stdout=subprocess.DEVNULL)

    def stat(self) -> None:
        for path in self._paths("stat"):
            _expect(path, os.stat(path).st_size, SMALL_BYTES)

    def stat_missing(self) -> None:
        for path in self._paths("stat"):
            _expect(path, os.path.exists(f"{path}.missing"), False)

    def list_long(self) -> None:
        listing = subprocess.run(["ls", "-lR", f"{self._at}/list"], check=True, stdout=subprocess.PIPE).stdout
        _expect("the listing", listing.count(b"\n-"), self._files)

    def read(self) -> None:
        for path in self._paths("read"):
            with open(path, "rb") as file:
                _expect(path, file.read(), _CONTENTS)

    def create(self, tree: str = "new") -> None:
        for directory in {os.path.dirname(path) for path in self._paths(tree)}:
            os.makedirs(directory)
        for path in self._paths(tree):
            with open(path, "xb") as file:
                file.write(_CONTENTS)

    def remove(self) -> None:
        for path in self._paths("new"):
            os.unlink(path)

    def write_large(self, name: str = "written", block_bytes: int = _BLOCK_BYTES) -> None:
        block = _CONTENTS * (block_bytes // SMALL_BYTES)
        with open(f"{self._at}/{name}", "xb", buffering=0) as file:
            for offset in range(0, self._large_bytes, block_bytes):
                file.write(block[: self._large_bytes - offset])
        _expect(name, os.stat(file.name).st_size, self._large_bytes)

    def write_in_pages(self) -> None:
        self.write_large("paged", SMALL_BYTES)

    def read_large(self) -> None:
        with open(f"{self._at}/large", "rb", buffering=0) as file:
            _expect("its size", sum(map(len, iter(lambda: file.read(_BLOCK_BYTES), b""))), self._large_bytes)

    def read_scattered(self) -> None:
        with open(f"{self._at}/scattered", "rb", buffering=0) as file:
            for offset in _shuffled(range(0, self._large_bytes, LARGE_BYTES_PER_FILE)):
                _expect("a page", os.pread(file.fileno(), SMALL_BYTES, offset), _CONTENTS)


def main() -> None:
    """Obey standard input until it ends."""
    print("ready", flush=True)
    for operation, directory, files in map(str.split, sys.stdin):
        work: Callable[[], None] = getattr(FileWork(directory, int(files)), operation)
        began = time.perf_counter()
        work()
        print(time.perf_counter() - began, flush=True)


if __name__ == "__main__":
    main()
