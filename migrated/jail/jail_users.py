"""Tells the client of /mfs whose processes a jail holds, so that a guest has the rights that it has at home.

The record is named after the jail's UTS namespace, which all processes in a jail share and cannot leave.  The shim
keeps it locked.  Without that lock it may be left from a crash, and another namespace may have got the number.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from omprotocol.atomic_file import replace_file


class JailUsers(msgspec.Struct, frozen=True):
    """The home of a jail's processes, 0 if it is unknown, and the names that their uids have there."""

    home: int = 0
    names: dict[int, str] = {}


def _record_path(run_dir: Path, namespace: int) -> Path:
    return run_dir / "mfs" / "jails" / f"{namespace}.json"


@contextlib.contextmanager
def published_users(run_dir: Path, namespace: int, users: JailUsers) -> Iterator[None]:
    """In the shim, which must hold the namespace open meanwhile.  Raises OSError."""
    replace_file(path := _record_path(run_dir, namespace), msgspec.json.encode(users), 0o600, sync=False)
    try:
        with path.open("rb") as record:
            fcntl.flock(record, fcntl.LOCK_EX)
            yield
    finally:
        path.unlink(missing_ok=True)


def users_of_jail(run_dir: Path, tid: int) -> JailUsers | None:
    """Those of the jail that holds a thread; None if it is in none.  Thread 0 is one outside our PID namespace."""
    try:
        if not tid or (namespace := os.stat(f"/proc/{tid}/ns/uts").st_ino) == os.stat("/proc/self/ns/uts").st_ino:
            return None
    except OSError:  # it has ended
        return JailUsers()
    try:
        with _record_path(run_dir, namespace).open("rb") as record:
            try:
                fcntl.flock(record, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return msgspec.json.decode(record.read(), type=JailUsers)
    except FileNotFoundError:  # a container of this node
        return None
    return JailUsers()
