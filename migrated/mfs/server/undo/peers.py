"""The undo logs of the other links in the same server process, whose accesses fanotify does not report."""

from __future__ import annotations

import fcntl
import os
import threading

from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.undo.kept_files import KeptFiles


class UndoPeers:
    """`links` changes, and their files are opened and closed, only while `lock` is held."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.links: dict[ServerSession, KeptFiles] = {}

    def has_changed(self, key: Key) -> bool:
        """Whether the log of any job has this file."""
        return any(key in kept for kept in self.links.values())

    def note_use(self, user: ServerSession, key: Key) -> None:
        """This session opens, reads or writes the file."""
        for session, kept in list(self.links.items()):
            if session is not user:
                kept.note_access(key)

    def open_elsewhere(self, asker: ServerSession, keys: set[Key]) -> dict[Key, bool]:
        """Those of the files that another session has open, and whether for writing."""
        found: dict[Key, bool] = {}
        with self.lock:
            for session in self.links.keys() - {asker}:
                for file in session.open_files():
                    if (key := file.node.key) in keys:
                        is_written = fcntl.fcntl(file.fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY
                        found[key] = found.get(key, False) or is_written
        return found
