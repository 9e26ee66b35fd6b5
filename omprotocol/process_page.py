"""Filters, sorts and paginates a process list. Pure, and fast enough for tens of thousands of rows."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Protocol

from omprotocol.known_programs import profile_of

MAX_ROWS = 200
"""Rows per page; few enough to keep a browser responsive."""
_HELPERS = (
    "omdiscd", "openmosix", "migrated.", "om-zygote", "om-home", "om-guest", "om-hold", "om-mfs-", "om-children",
    "om-files", "om-jail", "om-pages", "om-dump", "om-teller", "om-limits", "om-catcher", "om-placer", "om-standing",
    "om-spawner",
    "om-reader",
)  # fmt: skip


class Row(Protocol):
    """The fields of a process row that sorting and filtering use."""

    @property
    def pid(self) -> int: ...
    @property
    def user(self) -> str: ...
    @property
    def node(self) -> int: ...
    @property
    def nmigs(self) -> int: ...
    @property
    def cpu_percent(self) -> float: ...
    @property
    def rss_bytes(self) -> int: ...
    @property
    def time_s(self) -> float: ...
    @property
    def command(self) -> str: ...
    @property
    def state(self) -> str: ...
    @property
    def nice(self) -> int: ...
    @property
    def guest(self) -> int: ...
    @property
    def jail_of(self) -> int: ...
    @property
    def name(self) -> str: ...


KEYS: dict[str, Callable[[Any], Any]] = {
    "pid": lambda row: row.pid,
    "user": lambda row: row.user,
    "node": lambda row: row.node,
    "nmigs": lambda row: row.nmigs,
    "state": lambda row: row.state,
    "nice": lambda row: row.nice,
    "cpu": lambda row: round(row.cpu_percent),  # rounded, so that idle rows keep their order
    "memory": lambda row: row.rss_bytes,
    "time": lambda row: row.time_s,
    "command": lambda row: row.command,
    "home": lambda row: row.home,
    "work": lambda row: (row.node != 0, round(row.cpu_percent)),
}
"""The sort keys. `work` puts migrated processes first, then the busiest."""


@dataclass(frozen=True)
class Wanted:
    """A query on the process list.

    `node`: None for any node, 0 for at home, -1 for away. An empty `user` or `text` matches all. `count` is the page
    size. `guests`: whether guests are included, excluded or the only rows. Excluding them also excludes the other
    processes in their jails. `active_only` leaves out idle processes and openMosix's own.
    """

    sort: str = "cpu"
    descending: bool = True
    user: str = ""
    text: str = ""
    node: int | None = None
    offset: int = 0
    count: int = MAX_ROWS
    guests: Literal["too", "none", "only"] = "too"
    active_only: bool = False


def is_idle(state: str, cpu_percent: float) -> bool:
    """Whether a process is neither running nor in I/O, and has used less than 1% of a CPU since the last sample."""
    return state not in ("R", "D") and cpu_percent < 1.0


def is_helper(command: str, name: str = "") -> bool:
    """Whether a process is a part of openMosix, judged by its names. For display only: any process can take them."""
    words = [word.rpartition("/")[2] for word in command.split() if not word.startswith("-")]
    program = words[1:2] if words and profile_of(words[0]).imports_modules else words[:1]
    return any(one.startswith(_HELPERS) for one in (name, *program))


def page_of[R: Row](rows: Sequence[R], wanted: Wanted) -> tuple[list[R], int]:
    """Return one page of rows and the number of rows that match. An unknown sort key sorts by PID."""
    kept = [row for row in rows if _matches(row, wanted)]
    key = KEYS.get(wanted.sort, KEYS["pid"])
    # Equal rows stay in the order of their PIDs, so that a live list does not shuffle.
    kept.sort(key=lambda row: row.pid)
    kept.sort(key=key, reverse=wanted.descending)
    offset = min(max(0, wanted.offset), max(0, len(kept) - 1) // wanted.count * wanted.count)
    return kept[offset : offset + wanted.count], len(kept)


def _is_active(row: Row) -> bool:
    """Whether the row passes `active_only`. Migrated processes and guests always do."""
    return bool(row.node or row.guest) or not (is_idle(row.state, row.cpu_percent) or is_helper(row.command, row.name))


def _matches(row: Row, wanted: Wanted) -> bool:
    if (wanted.user and row.user != wanted.user) or wanted.guests == ("none" if row.guest else "only"):
        return False
    if (wanted.guests == "none" and row.jail_of) or (wanted.active_only and not _is_active(row)):
        return False
    if wanted.node is not None and (row.node == 0 if wanted.node == -1 else row.node != wanted.node):
        return False
    return not wanted.text or wanted.text in str(row.pid) or wanted.text.casefold() in row.command.casefold()
