"""Runs `migrated.checkpoint.main`, which reads and writes checkpoints for the commands."""

import json
import sys
from collections.abc import Callable
from typing import Any
lazy import subprocess

from omprotocol.checkpoint_save import SaveKind
from omprotocol.errors import MosixError

_Show = Callable[[dict[str, Any]], None]


def save(pid: int, path: str, then: SaveKind, on_progress: _Show = lambda _: None) -> dict[str, Any]:
    """Save the tree of `pid`.  Blocks.  Raises MosixError."""
    return run_program(["save", str(pid), path, then], None, on_progress)


def run_program(words: list[str], stdin: int | None = None, on_progress: _Show = lambda _: None) -> dict[str, Any]:
    """Return its result, or raise its error.  Blocks."""
    command = [sys.executable, "-I", "-m", "migrated.checkpoint.main", *words]
    source = subprocess.DEVNULL if stdin is None else stdin
    with subprocess.Popen(command, stdin=source, stdout=subprocess.PIPE) as program:
        assert program.stdout is not None
        for line in map(json.loads, program.stdout):
            if "progress" in line:
                on_progress(line["progress"])
            elif line["ok"]:
                return dict(line["result"])
            else:
                raise MosixError.from_wire(line["error"])
    raise MosixError("failed", f"The program for checkpoints has ended with status {program.returncode}.")
