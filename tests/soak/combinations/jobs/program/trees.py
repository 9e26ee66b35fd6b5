"""The other processes that belong to a worker, and move with it."""

from __future__ import annotations

import sys
from typing import NamedTuple

COPY = "copy.gz"
_THROUGH_TCP = """
import socket, sys
server = socket.create_server(("127.0.0.1", 0))
near, far = socket.create_connection(server.getsockname()), server.accept()[0].makefile("rb", buffering=0)
near.sendall(b"\\n")
for line in sys.stdin.buffer:
    near.sendall(line), sys.stdout.buffer.write(far.readline().lstrip())
sys.stdout.buffer.write(far.readline().lstrip())
"""
"""Copies its input.  The last line is always unread in a connection, which a return must therefore replace."""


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
    "tcp-child": Tree(child=f"{sys.executable} -ISc '{_THROUGH_TCP}' | gzip > {COPY}", copies=True),
    "pipeline": Tree(stages=f"cat | gzip > {COPY}", copies=True),
}
