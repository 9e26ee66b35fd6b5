"""Entering a network namespace with one thread."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from migrated.linux import syscalls


@contextlib.contextmanager
def inside(namespace: int) -> Iterator[None]:
    """Run the block with this thread in the network namespace `namespace`.  Never await inside the block.

    Sockets created in the block stay in that namespace.
    """
    own = open_current()
    try:
        syscalls.set_namespace(namespace, syscalls.CLONE_NEWNET)
        try:
            yield
        finally:
            syscalls.set_namespace(own, syscalls.CLONE_NEWNET)
    finally:
        os.close(own)


def open_current() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
