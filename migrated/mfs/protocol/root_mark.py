"""The mark on a request that comes from the root of a job, and not from one of its descendants.

It lies in the padding of the header, which the kernel clears.
"""

from typing import Final

_MARK_AT: Final = 38


def mark_as_roots(request: memoryview) -> None:
    """In the proxy."""
    request[_MARK_AT] = 1


def is_roots(request: memoryview) -> bool:
    """In the server."""
    return bool(request[_MARK_AT])
