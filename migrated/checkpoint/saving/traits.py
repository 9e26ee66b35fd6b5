"""A cheap summary of whatever could keep a running job from being saved.  Only reads.

A check freezes the job and brings it home, so the saver asks for a check only when the job shows a new trait.
"""

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator

import msgspec

from migrated.core.deleted_suffix import DELETED
from migrated.core.errors import ProcessGone
from migrated.linux.cached_stat import stat_cached
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.maps import maps_lines, read_status
from migrated.probe.status import namespaces, read_facts

_SPECIAL = "fifo", "master", "device", "socket", "anon"


class JobTraits(msgspec.Struct):
    """A summary of a job.  A change in it triggers a new check of whether the job can be saved.

    `marked`: traits that often prevent a save, and that a move does not change.
    `minor`: traits that are not worth a return home.  `outputs`: the size of each file that is written, by its inode
    number.  `memory_bytes`: the private memory of the largest process, which is the least that a checkpoint takes.
    """

    marked: set[str] = set()
    minor: set[str] = set()
    outputs: dict[str, int] = {}
    memory_bytes: int = 0

    def add(self, other: JobTraits) -> None:
        """Include the part of the job that runs on another node."""
        self.marked |= other.marked
        self.outputs |= other.outputs
        self.memory_bytes = max(self.memory_bytes, other.memory_bytes)


def read_traits(pids: Iterable[int], *, is_home: bool) -> JobTraits:
    """Blocks, but not on a file system."""
    traits = JobTraits()
    for pid in pids:
        with contextlib.suppress(OSError, ProcessGone):  # it has just ended, or closed a file
            if is_home:  # on a host these are the jail's
                traits.marked.update(_restrictions(pid))
            _add_process(traits, pid)
    return traits


def _add_process(traits: JobTraits, pid: int) -> None:
    status = read_status(pid)
    traits.memory_bytes = max(traits.memory_bytes, int(status.get("RssAnon", "0").split()[0]) << 10)
    traits.minor.add(ascii((os.readlink(f"/proc/{pid}/exe"), status["SigIgn"], int(status["Threads"]) >> 10)))
    if os.readlink(f"/proc/{pid}/cwd").endswith(DELETED):
        traits.marked.add("no working directory")
    for line in (line for line in maps_lines(pid, "s ") if line.is_shared):
        if line.name.startswith("/SYSV"):
            traits.marked.add("System V memory")
        traits.minor.add(ascii(os.path.dirname(line.name) or line.name))
        if line.name.startswith("/") and not line.name.endswith(DELETED):
            _add_output(traits, f"/proc/{pid}/map_files/{line.map_file}")
    for entry in read_descriptors(pid):
        _add_descriptor(traits, f"/proc/{pid}/fd/{entry.fd}", entry)


def _add_descriptor(traits: JobTraits, link: str, entry: Descriptor) -> None:
    if entry.kind == "socket":
        traits.marked.add(f"{entry.fd} {os.getxattr(link, 'system.sockprotoname')!r}")
        traits.minor.add(entry.target)
    elif entry.kind in _SPECIAL or entry.flags & os.O_ASYNC:
        traits.marked.add(entry.target if entry.kind == "anon" else entry.kind)
    else:
        traits.minor.add(f"{entry.fd} {entry.kind} {entry.access}")
    if entry.kind == "file":
        _add_output(traits, link)


def _add_output(traits: JobTraits, link: str) -> None:
    if os.lstat(link).st_mode & stat.S_IWUSR:  # the mode of the link shows how the file was opened
        status = stat_cached(link)
        traits.outputs[str(status.st_ino)] = status.st_size


def _restrictions(pid: int) -> Iterator[str]:
    facts = read_facts(pid)
    present = {
        "traced": facts.tracer_pid,
        "seccomp": facts.seccomp,
        "scheduling policy": facts.policy,
        "other rights": {os.stat(f"/proc/{pid}/fd").st_uid} != set(facts.uids),
        "namespaces": namespaces(pid) != namespaces("self"),
    }
    return (name for name, value in present.items() if value)
