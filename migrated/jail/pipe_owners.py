"""Corrects the owner of restored pipes and sockets.

Those that CRIU recreates belong to root, so a user's program could not reopen a pipe through /dev/fd, as
`diff <(a) <(b)` does.
"""

import contextlib
import os
from collections.abc import Iterable


def chown_pipes(pids: Iterable[int], uid: int, gid: int) -> None:
    """Change the owner of every root-owned pipe and socket of these processes to `uid` and `gid`.  Needs root."""
    for pid in pids:
        with contextlib.suppress(OSError):  # the process has exited
            for name in os.listdir(f"/proc/{pid}/fd"):
                path = f"/proc/{pid}/fd/{name}"
                if os.readlink(path).startswith(("pipe:", "socket:")) and os.stat(path).st_uid == 0:
                    os.chown(path, uid, gid)
