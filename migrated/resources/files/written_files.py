"""Lends a new file server the files that the tree has open for writing, and closes them in the deputies after the body.

The kernel would not execute such a file (ETXTBSY) for as long as a deputy has it, nor tell a watcher of the close.

The file server waits for that and makes the last close itself, since one by another process would void the recovery
point.
"""

import asyncio
import contextlib
import os
import socket
from collections import defaultdict
from collections.abc import Iterable, Iterator

from migrated.core.file_locks import POSIX
from migrated.core.reasons.losing import WhyLost
from migrated.deputy.file_locks import read_file_locks
from migrated.deputy.open_writers import OpenWriters, Writer
from migrated.linux.credentials import acting_as
from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.protocol.closed_files import CLOSED, FileRequest, answer_request, next_request
from migrated.mfs.protocol.inode import Key
from migrated.resources.interface.home import Home, Session


class WrittenFiles:
    """Those of one tree.  Needs a running event loop."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._holders: dict[Key, dict[int, list[int]]] = defaultdict(lambda: defaultdict(list))
        """For each file, the deputies' descriptors by PID."""
        self.session: Session | None = None
        """Where the body runs, or is being started."""
        self._late: set[Key] = set()
        """Files that were closed during a move, when the deputies must not change."""
        self._lendable = OpenWriters(())
        self._lent: set[Writer] = set()

    def take(self) -> None:
        """Note the files of the frozen tree."""
        self._holders.clear()
        self._late.clear()
        for process in self._home.tree.all_processes:
            for entry in process.descriptors:
                if entry.kind == "file" and entry.access != os.O_RDONLY:
                    self._holders[entry.device, entry.inode][process.facts.pid].append(entry.fd)

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[socket.socket]:
        """Answer the file server of `session`.  Yields its end of the channel."""
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        loop = asyncio.get_running_loop()
        with ours, theirs:
            loop.add_reader(ours, self._answer, ours, session)
            try:
                yield theirs
            finally:
                loop.remove_reader(ours)

    @contextlib.contextmanager
    def lending(self, pids: Iterable[int]) -> Iterator[None]:
        """While a copy is restored.  `pids`: the frozen originals, or the file server of the frozen body."""
        self._lendable, self._lent = OpenWriters(pids), set()
        try:
            yield
        finally:
            self._lendable = OpenWriters(())

    def close_late(self) -> None:
        """A move is over.  If the host is lost, the files stay open: closing them would void the recovery point."""
        while self._late and self.session is not None and not self.session.link.is_closed:
            for fd in self._close(self._late.pop()):
                os.close(fd)

    def _answer(self, channel: socket.socket, session: Session) -> None:
        if (request := next_request(channel)) is None:
            asyncio.get_running_loop().remove_reader(channel)
            return
        copies = []
        if request.flags != CLOSED:
            with contextlib.suppress(OSError):  # its holder has been killed
                copies = self._lend(request)
        elif session is self.session and self._home.is_away:
            copies = self._close(request.key)
        elif session is self.session:
            self._late.add(request.key)
        answer_request(channel, request, copies)

    def _lend(self, request: FileRequest) -> list[int]:
        """A request does not say which of a file's descriptions it stands for.  Only a lock tells them apart."""
        alike = [one for one in self._lendable.of(request.key[1], request.flags) if one.key == request.key]
        if not alike or request.key in self._home.tree.dormant_files:
            return []
        usable = [one for one in alike if not one.flags & os.O_DIRECT and (len(alike) == 1 or not one.locks)]
        if not usable:
            return [os.open(f"/proc/{alike[0].pid}/fd/{alike[0].fd}", request.flags & os.O_ACCMODE | os.O_CLOEXEC)]
        writer = min(usable, key=lambda one: (one in self._lent, (one.flags ^ request.flags) & os.O_APPEND))
        self._lent.add(writer)
        return [writer.copy()]

    def _close(self, key: Key) -> list[int]:
        """Returns copies of the open files that it has closed."""
        copies: list[int] = []
        for pid, numbers in self._holders.pop(key, {}).items():
            locked = {lock.fd for lock in read_file_locks(pid) if lock.kind == POSIX}  # the body has reopened the file
            numbers = [fd for fd in numbers if fd not in locked]
            if pid in self._home.deputies and (still_open := [fd for fd in numbers if _key_of(pid, fd) == key]):
                with contextlib.suppress(OSError):  # the deputy has been killed
                    copies += [copy_descriptor(pid, fd) for fd in still_open]
                    if not self._can_reopen(os.readlink(f"/proc/{pid}/fd/{still_open[0]}")):
                        self._home.void_point(WhyLost.VOID_EFFECT(what="closing a file that it may not open again"))
                self._home.close_in_deputies({pid: still_open})
        return copies

    def _can_reopen(self, path: str) -> bool:
        """A recovery would have to."""
        with acting_as(self._home.user):
            return os.access(path, os.R_OK | os.W_OK, effective_ids=True)


def _key_of(pid: int, fd: int) -> Key | None:
    with contextlib.suppress(OSError):
        status = os.stat(f"/proc/{pid}/fd/{fd}")
        return status.st_dev, status.st_ino
    return None
