"""Finds the System V IPC objects that a process tree uses, or seems to use.

The objects belong to home's IPC namespace.  A process refers to semaphores and message queues only by id, so the kernel
cannot list their users.  It records only which user created an object and when, and which process used it last.  A fork
inherits the ids, so any process forked from the same program that stays at home may know them too. Shared memory shows
in a process's mappings, and the kernel counts a segment's attachments.
Read-only.  Source of the columns: proc_sysvipc(5).
"""

from __future__ import annotations

import contextlib
import functools
import os
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

import msgspec

from migrated.core.reasons.staying import Why
from migrated.linux import syscalls
from migrated.linux.libc import libc
from migrated.probe.maps import maps_lines
from migrated.probe.relatives import has_forked, is_outside
from migrated.probe.shared_readings import possible_holders, read_once
from migrated.probe.status import ProcessStatus, ProcessVanished, layout_of, read_facts
from omprotocol.reason import Reason

KINDS = {"shm": "shmid", "sem": "semid", "msg": "msqid"}
"""The tables of proc_sysvipc(5), and the name of the id column in each."""

_GETPID = 11
_SEMAPHORES_MAX = 256


class IpcIds(msgspec.Struct, frozen=True):
    """The ids of a tree's semaphore sets or message queues.

    `certain`: the tree used them last, so they move with it.  `likely`: their last user has ended, so the tree gets a
    copy.  `reasons`: why other objects keep the tree at home.  `doubts`: the same for objects without a living user,
    of which it can get no copy.  Nothing shows that it knows their ids, and it is recalled if it uses one.
    """

    certain: list[int] = []
    likely: list[int] = []
    reasons: list[Reason] = []
    doubts: list[Reason] = []

    @property
    def all(self) -> list[int]:
        """The ids of all objects that the tree needs on its host."""
        return self.certain + self.likely


def own_semaphores(tree: Collection[ProcessStatus]) -> IpcIds:
    """The semaphore sets of a tree, and the refusal reasons that they cause.  The root must come first in `tree`."""
    rows = _table("sem")
    users = {row["semid"]: _last_users(row["semid"], row["nsems"]) for row in rows}
    return _own(tree, rows, "semid", users, "System V semaphores")


def own_queues(tree: Collection[ProcessStatus]) -> IpcIds:
    """Like `own_semaphores`, for message queues."""
    rows = _table("msg")
    users = {row["msqid"]: {row["lspid"], row["lrpid"]} for row in rows}
    return _own(tree, rows, "msqid", users, "System V message queue")


def _own(
    tree: Collection[ProcessStatus], rows: list[dict[str, int]], name: str, users: dict[int, set[int]], what: str
) -> IpcIds:
    found = IpcIds([], [], [], [])
    if not rows:
        return found
    members = {one.pid for one in tree}
    root = next(iter(tree))
    relatives = _of_the_same_program(members)
    began_s = int(min(_started_s(one) for one in (root, *relatives.values())))
    for row in rows:
        living = {pid for pid in users[row[name]] if pid and os.path.exists(f"/proc/{pid}")}
        is_likely = not living and row["cuid"] in root.uids and row["ctime"] >= began_s and row["perms"] != 0
        if not is_likely and not living & (members | relatives.keys()):
            continue
        reasons = found.doubts if is_likely else found.reasons
        if row["key"]:
            reasons.append(Why.KEYED_IPC(what=what))
        elif relatives or any(is_outside(pid, members) for pid in living):
            reasons.append(Why.SHARED_IPC(what=what))
        else:
            (found.likely if is_likely else found.certain).append(row[name])
    return found


def _of_the_same_program(tree: set[int]) -> dict[int, ProcessStatus]:
    """The processes outside the tree that were forked from the same program, recognised by their memory layout."""
    layouts = set()
    for pid in tree:
        with contextlib.suppress(ProcessVanished):
            layouts.add(layout_of(pid))
    is_apart = functools.cache(lambda pid: is_outside(pid, tree))  # thousands of them may have one parent
    found = read_once(_with_layouts, frozenset(layouts))
    return {one.pid: one for one in found if one.pid not in tree and (is_apart(one.ppid) or is_apart(one.pid))}


def _with_layouts(layouts: frozenset[tuple[int, ...]]) -> list[ProcessStatus]:
    found = []
    for pid in possible_holders(_layouts_of, layouts):
        with contextlib.suppress(ProcessVanished):
            if layout_of(pid) in layouts:
                found.append(read_facts(pid))
    return found


def _layouts_of(pid: int) -> list[tuple[int, ...]]:
    return [layout_of(pid)]


def attached_segments(pids: Iterable[int]) -> Counter[int]:
    """The ids of the shared memory segments that these processes have attached, with the number of mappings of each."""
    found: Counter[int] = Counter()
    for pid in pids:
        with contextlib.suppress(OSError):
            found.update(int(line.inode) for line in maps_lines(pid, "/SYSV") if line.name.startswith("/SYSV"))
    return found


def shared_memory_reasons(pids: Collection[int]) -> list[Reason]:
    """Refusal reasons for a tree's shared memory; empty unless a segment has a key or is attached outside the tree."""
    own = attached_segments(pids)
    shared = [row for row in _table("shm") if row["shmid"] in own] if own else []
    # Further attachments may be those of new children.  The survey of the frozen tree then decides.
    has_others = any(row["nattch"] > own[row["shmid"]] for row in shared) and not has_forked(pids)
    if any(row["key"] for row in shared):
        return [Why.KEYED_MEMORY()]
    return [Why.SHARED_MEMORY()] if has_others else []


def has_objects(pid: int | None = None) -> bool:
    """Whether the IPC namespace of `pid`, by default ours, has any System V object.  Raises OSError."""
    return any(objects(kind, pid) for kind in KINDS)


def objects(kind: str, pid: int | None = None) -> list[int]:
    """The ids of all objects of one of KINDS in the namespace of `pid`, by default ours.  Raises OSError."""
    with contextlib.nullcontext() if pid is None else namespace_of(pid):
        return [row[KINDS[kind]] for row in _table(kind)]


@contextlib.contextmanager
def namespace_of(pid: int) -> Iterator[None]:
    """Run the block with this thread in the IPC namespace of `pid`.  Never await inside it.  Raises OSError."""
    if in_our_namespace(pid):
        yield
        return
    with open("/proc/thread-self/ns/ipc", "rb") as own, open(f"/proc/{pid}/ns/ipc", "rb") as theirs:
        syscalls.set_namespace(theirs.fileno(), syscalls.CLONE_NEWIPC)
        try:
            yield
        finally:
            syscalls.set_namespace(own.fileno(), syscalls.CLONE_NEWIPC)


def in_our_namespace(pid: int) -> bool:
    """Whether `pid` is in the IPC namespace of this thread.  Raises OSError."""
    return os.path.samefile(f"/proc/{pid}/ns/ipc", "/proc/thread-self/ns/ipc")


def _started_s(facts: ProcessStatus) -> float:
    boot_s = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
    return boot_s + facts.start_ticks / os.sysconf("SC_CLK_TCK")


def _table(name: str) -> list[dict[str, int]]:
    return read_once(_read_table, name)


def _read_table(name: str) -> list[dict[str, int]]:
    try:
        lines = Path(f"/proc/sysvipc/{name}").read_text().splitlines()
    except OSError:
        return []  # a kernel without System V objects
    columns = lines[0].split()
    return [dict(zip(columns, map(int, line.split()), strict=False)) for line in lines[1:]]


def _last_users(identifier: int, count: int) -> set[int]:
    return {libc.semctl(identifier, number, _GETPID) for number in range(min(count, _SEMAPHORES_MAX))}
