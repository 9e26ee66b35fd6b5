"""Internal pipes, of which the tree holds both ends, in a restore in place.

The deputy still has the original pipe.  If the body's copy is empty, the original is reused after discarding its stale
contents.  Other pipes are created anew by `RecreatedPipes`.
"""

import contextlib
import fcntl
import os
from collections import Counter
from collections.abc import Container, Iterable, Mapping

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.queues import unread_bytes
from migrated.linux.syscalls import copy_descriptor
from migrated.ptrace.process_state import OpenFile
from migrated.relay.packet_pipes import packets_in
from migrated.relay.reopen import resize
from migrated.resources.pipes.messages import InternalPipe

End = tuple[str, int]
"""Key of a pipe, and the access mode of a descriptor for it."""
_CHUNK_BYTES = 65536
_PIPE = "pipe:["
_STATUS = os.O_NONBLOCK | os.O_DIRECT


def filled_pipes(pid: int, files: Iterable[OpenFile]) -> set[str]:
    """The links ("pipe:[7]") of those pipes among the `files` of `pid` that hold bytes."""
    filled: set[str] = set()
    for file in files:
        if file.kind == "pipe" and file.link not in filled:
            with contextlib.suppress(OSError):
                if _waiting_bytes(f"/proc/{pid}/fd/{file.fd}"):
                    filled.add(file.link)
    return filled


def kept_pipes(
    homes: Mapping[int, Mapping[int, End]], bodies: Mapping[int, Iterable[OpenFile]], others: Container[str]
) -> set[str]:
    """The body's links of the pipes that the deputies still have, with every end at the same descriptor.

    `homes`: the ends of internal pipes at home, by PID and descriptor.  `others`: the links to skip, which are those of
    relays and of pipes that hold data.
    """
    keys: dict[str, set[str]] = {}
    for pid, files in bodies.items():
        for file in files:
            if file.kind == "pipe" and file.link not in others:
                key, access = homes.get(pid, {}).get(file.fd, ("", -1))
                keys.setdefault(file.link, set()).add(key if access == file.flags & os.O_ACCMODE else "")
    known = {link: found.pop() for link, found in keys.items() if len(found) == 1 and all(found)}
    uses = Counter(known.values())
    return {link for link, key in known.items() if uses[key] == 1}


def discard_contents(pid: int, number: int) -> None:
    """Empty the pipe behind a descriptor of `pid`.  Raises OSError."""
    descriptor = os.open(f"/proc/{pid}/fd/{number}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        with contextlib.suppress(BlockingIOError):
            while os.read(descriptor, _CHUNK_BYTES):
                pass
    finally:
        os.close(descriptor)


def resize_at(pid: int, number: int, size_bytes: int) -> None:
    """Set the capacity of the pipe at descriptor `number` of `pid`, if possible (see `resize`).  Raises OSError."""
    descriptor = copy_descriptor(pid, number)
    try:
        resize(descriptor, size_bytes)
    finally:
        os.close(descriptor)


def _waiting_bytes(path: str) -> int:
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        return unread_bytes(descriptor)
    finally:
        os.close(descriptor)


def read_pipes(files: Mapping[int, Iterable[OpenFile]], others: Container[str]) -> list[InternalPipe]:
    """The state of a stopped tree's anonymous pipes, except the links in `others`.  `files`: by PID."""
    ends: dict[int, list[tuple[int, OpenFile]]] = {}
    for pid, entries in files.items():
        for file in (one for one in entries if one.link.startswith(_PIPE) and one.link not in others):
            ends.setdefault(file.inode, []).append((pid, file))
    found = []
    for inode, holders in ends.items():
        if any(file.flags & os.O_ASYNC for _, file in holders):
            continue  # the owner that gets its SIGIO would be lost
        pid, file = holders[0]
        with contextlib.suppress(OSError):
            size_bytes, parts = packets_in(f"/proc/{pid}/fd/{file.fd}")
            has_packets = any(one.flags & os.O_DIRECT for _, one in holders)
            found.append(InternalPipe(f"{_PIPE}{inode}]", size_bytes, has_packets, parts))
    return found


class RecreatedPipes:
    """New pipes with the contents of the internal pipes, created as `user`.  Close them once the tree has them."""

    def __init__(self, pipes: Iterable[InternalPipe], user: Credentials) -> None:
        self._held = contextlib.ExitStack()
        self._pipes: dict[str, int] = {}
        self._ends: dict[tuple[str, int], int] = {}
        for pipe in pipes:
            with contextlib.suppress(OSError):
                self._pipes[pipe.link] = self._made_pipe(pipe, user)

    def end_of(self, file: OpenFile) -> int | None:
        """The shim's descriptor to inject for the body's pipe end `file`; None if that pipe was not recreated."""
        if file.link not in self._pipes:
            return None
        key = file.link, file.flags & (os.O_ACCMODE | _STATUS)
        if key not in self._ends:
            again = f"/proc/self/fd/{self._pipes[file.link]}"
            self._ends[key] = end = os.open(again, file.flags & os.O_ACCMODE | os.O_CLOEXEC)
            self._held.callback(os.close, end)
            fcntl.fcntl(end, fcntl.F_SETFL, file.flags & _STATUS)
        return self._ends[key]

    def close(self) -> None:
        """Drop our own descriptors."""
        self._held.close()

    def _made_pipe(self, pipe: InternalPipe, user: Credentials) -> int:
        with acting_as(user):  # the owner can reopen it through /proc
            reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK | (os.O_DIRECT if pipe.has_packets else 0))
        self._held.callback(os.close, reader)
        self._held.callback(os.close, writer)
        if fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ) != pipe.size_bytes:
            fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, pipe.size_bytes)
        for part in pipe.parts:
            if os.write(writer, part) != len(part):
                raise BlockingIOError(f"{pipe.link} does not take what was in it")
        return reader
