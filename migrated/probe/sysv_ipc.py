"""System V objects that a process uses, or seems to use.

They belong to the IPC namespace of home.  Semaphores and message queues are known to a process by number only, so that
the kernel cannot say who uses them: what can be known is which user made them and when, and which process used them
last.  Numbers are inherited by a fork; so whoever is left of the same program, and stays, may know them, too.  Shared
memory is seen in the mappings, and how many mappings it has.
Reads only.  Source of the columns: proc_sysvipc(5).
"""

from __future__ import annotations

import contextlib
import errno
import os
import time
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

import msgspec

from migrated.linux import syscalls
from migrated.linux.libc import libc
from migrated.probe.maps import maps_lines
from migrated.probe.status import ProcessFacts, ProcessVanished, layout_of, read_facts

KINDS = {"shm": "shmid", "sem": "semid", "msg": "msqid"}
"""Tables of proc_sysvipc(5), and what an id is called there."""

_GETPID = 11
_SEMAPHORES_MAX = 256


class Numbered(msgspec.Struct, frozen=True):
    """Ids of the semaphores and queues of a family.  `certain`: it used them last, and they go with it; `likely`: who
    used them last is gone, so that it gets a copy of them.
    """

    certain: list[int] = []
    likely: list[int] = []
    reasons: list[str] = []

    @property
    def all(self) -> list[int]:
        """Those that the family needs where it is."""
        return self.certain + self.likely


def own_semaphores(family: Collection[ProcessFacts]) -> Numbered:
    """Sets of semaphores of a family, its root first, and why it must stay for some."""
    rows = _table("sem")
    users = {row["semid"]: _last_users(row["semid"], row["nsems"]) for row in rows}
    return _own(family, rows, "semid", users, "System V semaphores")


def own_queues(family: Collection[ProcessFacts]) -> Numbered:
    """The same for message queues."""
    rows = _table("msg")
    users = {row["msqid"]: {row["lspid"], row["lrpid"]} for row in rows}
    return _own(family, rows, "msqid", users, "System V message queue")


def _own(
    family: Collection[ProcessFacts], rows: list[dict[str, int]], name: str, users: dict[int, set[int]], what: str
) -> Numbered:
    found = Numbered([], [], [])
    if not rows:
        return found
    members = {one.pid for one in family}
    root = next(iter(family))
    relatives = _of_the_same_program(members)
    began_s = int(min(_started_s(one) for one in (root, *relatives.values())))
    for row in rows:
        living = {pid for pid in users[row[name]] if pid and os.path.exists(f"/proc/{pid}")}
        is_likely = not living and row["cuid"] in root.uids and row["ctime"] >= began_s
        if not is_likely and not living & (members | relatives.keys()):
            continue
        if row["key"]:
            found.reasons.append(f"{what} with a key")
        elif relatives or not living <= members:
            found.reasons.append(f"{what} shared with others")
        else:
            (found.likely if is_likely else found.certain).append(row[name])
    return found


def _of_the_same_program(family: set[int]) -> dict[int, ProcessFacts]:
    """Who else has come by forks from the program that one of `family` runs: its memory is laid out the same."""
    layouts = set()
    for pid in family:
        with contextlib.suppress(ProcessVanished):
            layouts.add(layout_of(pid))
    found = {}
    for name in os.listdir("/proc"):
        if name.isdigit() and int(name) not in family:
            with contextlib.suppress(ProcessVanished):
                if layout_of(int(name)) in layouts:
                    found[int(name)] = read_facts(int(name))
    return found


def attached_segments(pids: Iterable[int]) -> Counter[int]:
    """Ids of the shared memory that these processes have attached, and how many mappings of theirs show it."""
    found: Counter[int] = Counter()
    for pid in pids:
        with contextlib.suppress(OSError):
            found.update(int(line.inode) for line in maps_lines(pid, "/SYSV") if line.name.startswith("/SYSV"))
    return found


def shared_memory_reasons(family: Collection[int]) -> list[str]:
    """Why the shared memory of a family cannot go with it; empty when nobody else has it, or can find it by a key."""
    own = attached_segments(family)
    shared = (row for row in _table("shm") if row["shmid"] in own) if own else ()
    return ["monkey"] if any(row["nattch"] > own[row["shmid"]] or row["key"] for row in shared) else []


def has_objects(pid: int | None = None) -> bool:
    """Whether there is any System V object in the namespace of `pid`, or in our own.  Blocks for a fork; OSError."""
    return any(objects(kind, pid) for kind in KINDS)


def would_lose_objects(bodies: Sequence[int]) -> bool:
    """Whether originals that take the place of these processes might lack something.  Blocks for a fork; OSError.

    In our own namespace the objects stay.  What is attached does not, nor what is to be undone on a semaphore, of which
    the kernel tells nobody.
    """
    if not _is_with_us(bodies[0]):
        return has_objects(bodies[0])
    return bool(attached_segments(bodies) or _table("sem"))


def objects(kind: str, pid: int | None = None) -> list[int]:
    """Ids of all objects of one of KINDS in the namespace of `pid`, or in our own.  Blocks for a fork; OSError."""
    if pid is None or _is_with_us(pid):
        return [row[KINDS[kind]] for row in _table(kind)]
    namespace = os.open(f"/proc/{pid}/ns/ipc", os.O_RDONLY | os.O_CLOEXEC)
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            syscalls.set_namespace(namespace, syscalls.CLONE_NEWIPC)
            with open(writer, "w") as answer:
                answer.write(" ".join(map(str, [*objects(kind), "."])))
        finally:
            os._exit(0)
    os.close(namespace)
    os.close(writer)
    with open(reader) as answer:
        told = answer.read().split()
    os.waitpid(child, 0)
    if told[-1:] != ["."]:
        raise OSError(errno.EIO, f"the System V objects of process {pid} are not known")
    return [int(word) for word in told[:-1]]


def _is_with_us(pid: int) -> bool:
    return os.stat(f"/proc/{pid}/ns/ipc").st_ino == os.stat("/proc/self/ns/ipc").st_ino


def _started_s(facts: ProcessFacts) -> float:
    boot_s = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
    return boot_s + facts.start_ticks / os.sysconf("SC_CLK_TCK")


def _table(name: str) -> list[dict[str, int]]:
    try:
        lines = Path(f"/proc/sysvipc/{name}").read_text().splitlines()
    except OSError:
        return []  # a kernel without System V objects
    columns = lines[0].split()
    return [dict(zip(columns, map(int, line.split()), strict=False)) for line in lines[1:]]


def _last_users(identifier: int, count: int) -> set[int]:
    return {libc.semctl(identifier, number, _GETPID) for number in range(min(count, _SEMAPHORES_MAX))}
