"""Tells the daemon how many workers a pool is about to start, so that those without a processor start on hosts.

The other half is omdiscd/placement/pool_starts.py.  If this fails, the workers start at home, and may be moved later.
"""

from __future__ import annotations

import json
import os
import socket
import sys

_ANSWER_S = 10.0
"""The daemon answers within two seconds, unless its time-outs are scaled."""


def announce(workers: int) -> None:
    """Return when the hosts are ready.  Raises OSError."""
    if _has_shared_values():
        return
    request = {"v": 1, "verb": "placement.pool", "args": {"pid": os.getpid(), "workers": workers}}
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.settimeout(_ANSWER_S)
        daemon.connect(os.path.join(os.environ.get("OPENMOSIX_RUN_DIR") or "/run/openmosix", "control"))
        daemon.sendall(json.dumps(request).encode() + b"\n", socket.MSG_NOSIGNAL)
        daemon.recv(4096)


def _has_shared_values() -> bool:
    """A worker that gets a Value, an Array or a Barrier would have to come home at once."""
    heap = sys.modules.get("multiprocessing.heap")
    return heap is not None and bool(heap.BufferWrapper._heap._arenas)
