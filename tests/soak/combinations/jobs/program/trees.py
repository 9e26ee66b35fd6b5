"""The other processes that belong to a worker, and move with it."""

from __future__ import annotations

from typing import NamedTuple

COPY = "copy.gz"


class Tree(NamedTuple):
    """The commands run in the worker's own folder."""

    child: str = ""
    """A shell command that the worker starts, with a pipe to its input."""
    stages: str = ""
    """The rest of a pipeline that begins with the worker.  Their shell is then the process that is moved."""
    copies: bool = False
    """Whether the worker sends them each item, which they write to COPY."""


TREES = {
    "alone": Tree(),
    "idle-child": Tree(child="exec cat"),
    "gzip-child": Tree(child=f"exec gzip > {COPY}", copies=True),
    "pipeline": Tree(stages=f"cat | gzip > {COPY}", copies=True),
}
