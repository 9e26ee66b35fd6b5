"""An MFS mount whose server keeps an undo log.  Use it only inside in_lab()."""

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from migrated.core.reasons.losing import WhyLost
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.undo.control import Inexact, UndoControl, Undone
from omprotocol.reason import Reason
from tests.support.mfs_lab import AWAY, USER, Lab, mounted

STATE, SET_ASIDE = Path("/mnt/state"), Path("/mnt/state-undone")
INEXACT = WhyLost.RECOVERY_INEXACT()
_MAPPER = """
import mmap, sys
with open(sys.argv[1], "r+b") as file:
    table = mmap.mmap(file.fileno(), 0)
table[0] = table[0]  # further stores to the page change none of the file's times
print(flush=True)
for line in sys.stdin.buffer:
    offset, data = line.split()
    table[int(offset) : int(offset) + len(data)] = data
    print(flush=True)
"""


def sh(script: str, directory: Path = AWAY) -> None:
    subprocess.run(["sh", "-ec", script], cwd=directory, user=USER, group=USER, extra_groups=[], check=True)


@contextlib.contextmanager
def logged(**arguments: object) -> Iterator[tuple[Lab, UndoControl]]:
    with contextlib.closing(UndoControl(STATE, None)) as undo:
        undo.begin()
        with mounted(undo=undo, user=USER, locks=Locks(), **arguments) as lab:
            undo.forked()
            yield lab, undo


def roll_back(undo: UndoControl, job: int = 1, *, may_be_inexact: bool = False) -> Reason | None:
    """The reason for which the rollback is refused, if it is."""
    result = asyncio.run(undo.roll_back(job, may_be_inexact=may_be_inexact))
    return INEXACT if isinstance(result, Inexact) else result if isinstance(result, Reason) else None


def undone(undo: UndoControl, job: int = 1, *, may_be_inexact: bool = False) -> Undone:
    """The result of a rollback that must succeed."""
    result = asyncio.run(undo.roll_back(job, may_be_inexact=may_be_inexact))
    assert isinstance(result, Undone), result
    return result


def contents(root: Path) -> dict[str, bytes]:
    """The files below `root`, and the targets of its symbolic links."""
    return {
        str(path.relative_to(root)): os.fsencode(path.readlink()) if path.is_symlink() else path.read_bytes()
        for path in root.rglob("*")
        if path.is_symlink() or path.is_file()
    }


@contextlib.contextmanager
def mapper(path: Path) -> Iterator[Callable[[int, bytes], None]]:
    """Another process, which has the file mapped.  Yields a function that has it store a word at an offset."""
    command = [sys.executable, "-IS", "-c", _MAPPER, path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:

        def store(offset: int, word: bytes) -> None:
            process.stdin.write(b"%d %b\n" % (offset, word))
            assert process.stdout.read(1)

        assert process.stdout.read(1)
        yield store
