"""The entries of the hpc tree: files backed by functions, and fixed or dynamic directories.

Independent of FUSE. Nothing is cached: every lookup reads the daemon's current state.
"""

import stat
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple


class Visitor(NamedTuple):
    """The process that accesses the tree: effective uid and gid, and PID (0 if outside our PID namespace)."""

    uid: int
    gid: int
    pid: int

    @property
    def is_admin(self) -> bool:
        """True for root. The mode bits are checked before this."""
        return self.uid == 0


Content = str | bytes
ReadContent = Callable[[Visitor], Content | Awaitable[Content]]
Write = Callable[[Visitor, str], Awaitable[None] | None]


@dataclass(frozen=True, slots=True)
class File:
    """A file. `mode` is the permission bits; without `read` or `write` that direction is refused.

    `read` gives the whole content and is asked once per opening; `write` gets the text of one write(2). Both
    may be functions or coroutines and raise MosixError.
    """

    mode: int
    read: ReadContent | None = None
    write: Write | None = None
    uid: int = 0

    @property
    def full_mode(self) -> int:
        return stat.S_IFREG | self.mode


class Directory(ABC):
    """A directory. Names come and go with the daemon's state."""

    full_mode = stat.S_IFDIR | 0o555
    uid = 0
    has_only_directories = False
    """If set, a listing need not build each entry to learn its type."""

    @abstractmethod
    def names(self, visitor: Visitor) -> Iterable[str]:
        """The current names of the entries."""

    @abstractmethod
    def entry(self, name: str, visitor: Visitor) -> TreeEntry | None:
        """The entry with this name, or None."""


TreeEntry = File | Directory


class Fixed(Directory):
    """A directory whose names never change."""

    def __init__(self, entries: Mapping[str, TreeEntry]) -> None:
        self._entries = dict(entries)

    def names(self, visitor: Visitor) -> Iterable[str]:
        return self._entries

    def entry(self, name: str, visitor: Visitor) -> TreeEntry | None:
        return self._entries.get(name)

    def read_only(self) -> Fixed:
        """The same directory, but none of its files can be written."""
        return Fixed(
            {name: replace(one, write=None) if isinstance(one, File) else one for name, one in self._entries.items()}
        )


class Numbered(Directory):
    """A directory of numbers (nodes, PIDs); `make` builds the entry of a number that `numbers` lists.

    `self_name` is an unlisted alias for the calling process's PID.
    """

    has_only_directories = True

    def __init__(
        self,
        numbers: Callable[[], Iterable[int]],
        exists: Callable[[int], bool],
        make: Callable[[int], Directory],
        self_name: str = "",
    ) -> None:
        self._numbers = numbers
        self._exists = exists
        self._make = make
        self._self_name = self_name

    def names(self, visitor: Visitor) -> Iterable[str]:
        return map(str, sorted(self._numbers()))

    def entry(self, name: str, visitor: Visitor) -> TreeEntry | None:
        if self._self_name and name == self._self_name:
            number = visitor.pid
        elif name.isascii() and name.isdecimal() and len(name) <= 10 and name == str(int(name)):
            number = int(name)
        else:
            return None
        return self._make(number) if number > 0 and self._exists(number) else None


Path = tuple[str, ...]


def find(root: Directory, path: Path, visitor: Visitor) -> TreeEntry | None:
    """The entry at `path`, or None."""
    entry: TreeEntry = root
    for name in path:
        if not isinstance(entry, Directory):
            return None
        below = entry.entry(name, visitor)
        if below is None:
            return None
        entry = below
    return entry
