"""Entering a network namespace with one thread."""

import contextlib
import os
from collections.abc import Iterator


@contextlib.contextmanager
def inside(namespace: int) -> Iterator[None]:
    """Run the block with this thread in the network namespace `namespace`.  Never await inside the block.

    Sockets created in the block stay in that namespace.
    """
    own = open_current()
    try:
        os.setns(namespace, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(own, os.CLONE_NEWNET)
    finally:
        os.close(own)


def open_current() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
