"""Reading /proc/PID/maps and the threads of a process.

Only reads; raises ProcessGone when the process has ended, unless a function says otherwise.
"""

import contextlib
import functools
import os
import re
from collections.abc import Container, Iterable, Iterator
from typing import NamedTuple

import msgspec

from migrated.core.errors import ProcessGone
from migrated.core.x86 import PAGE_BYTES, TASK_TOP
from migrated.linux.procfs import fields_of, read_proc, read_stat_line, status_fields
from migrated.probe.paths import read_own_text
from migrated.probe.shared_readings import read_once_per_survey
from migrated.probe.status import read_lines
from omprotocol.proc_stat import ProcStat

VDSO, VVAR = "[vdso]", "[vvar]"
SPECIAL = frozenset({VDSO, VVAR, "[vvar_vclock]", "[vsyscall]", "[uprobes]"})
SHARED_ANONYMOUS = "/dev/zero (deleted)"
SEMAPHORE_PREFIX = "/dev/shm/sem."
_AS_RESTORED = "/memfd:/dev/zero (deleted)"
"""The name that shared anonymous memory has after CRIU has restored it."""
_RANGE = re.compile(r"([0-9a-f]+)-([0-9a-f]+) ")
_SMAPS_LINES = re.compile(r"\n([0-9a-f]+-.*|VmFlags:.*|ProtectionKey:.*)")
SMAPS = "smaps"
_SMAPS_ENTRY = re.compile(rb"^(?=[0-9a-f]+-)", re.MULTILINE)
_HAS_PAGES = re.compile(rb"^(Rss|Swap): +[1-9]", re.MULTILINE)
_PROTECTION_BITS = {"r": 1, "w": 2, "x": 4}


class Mapping(msgspec.Struct, frozen=True, array_like=True):
    """One line of /proc/PID/maps. `name` is a path, a name in brackets or empty."""

    start: int
    end: int
    flags: str
    offset: int
    inode: int
    name: str

    @property
    def protection(self) -> int:
        """The PROT_ bits."""
        return sum(bit for letter, bit in _PROTECTION_BITS.items() if letter in self.flags)

    @property
    def is_shared(self) -> bool:
        """Whether it was made with MAP_SHARED."""
        return self.flags[3] == "s"

    @property
    def is_shared_anonymous(self) -> bool:
        """Whether it is shared anonymous memory."""
        return self.is_shared and self.name == SHARED_ANONYMOUS

    @property
    def is_special(self) -> bool:
        """Whether the kernel created it, like the vdso."""
        return self.name in SPECIAL

    @property
    def is_file(self) -> bool:
        """Whether it is backed by a file."""
        return self.inode != 0


class MapsLine(NamedTuple):
    """The columns of one line of /proc/PID/maps as the kernel wrote them; cheaper to make than a Mapping."""

    addresses: str
    permissions: str
    offset: str
    device: str
    inode: str
    name: str = ""

    @property
    def bounds(self) -> tuple[int, int]:
        """Start and end address."""
        start, _, end = self.addresses.partition("-")
        return int(start, 16), int(end, 16)

    @property
    def is_shared(self) -> bool:
        """Whether it was made with MAP_SHARED."""
        return self.permissions[3] == "s"

    @property
    def protection(self) -> int:
        """The PROT_ bits."""
        return sum(bit for letter, bit in _PROTECTION_BITS.items() if letter in self.permissions)

    @property
    def is_writable(self) -> bool:
        """Whether it has PROT_WRITE."""
        return self.permissions[1] == "w"

    @property
    def is_semaphore(self) -> bool:
        """Whether it looks like the mapping that sem_open(3) makes."""
        if not (self.name.startswith(SEMAPHORE_PREFIX) and self.permissions == "rw-s"):
            return False
        start, end = self.bounds
        return end - start == PAGE_BYTES and not int(self.offset, 16)

    @property
    def map_file(self) -> str:
        """The name of its link in /proc/PID/map_files."""
        start, end = self.bounds
        return f"{start:x}-{end:x}"


def maps_lines(pid: int, containing: str = "") -> list[MapsLine]:
    """The lines of /proc/PID/maps; only those with this text in them are parsed.  Raises OSError."""
    return list(read_once_per_survey(_lines_with, pid, containing))


def _lines_with(pid: int, containing: str) -> list[MapsLine]:
    return [_maps_line(line) for line in read_once_per_survey(read_lines, f"/proc/{pid}/maps") if containing in line]


def mapped_among(pid: int, files: Iterable[tuple[str, str]]) -> set[tuple[str, str]]:
    """Those of `files` that the process maps: (device, inode) as in MapsLine.  Parses no line.  Raises OSError."""
    content = read_once_per_survey(read_proc, pid, "maps")
    return {(device, inode) for device, inode in files if f" {device} {inode} ".encode() in content}


def mapped_ids(pid: int) -> set[tuple[str, str]]:
    """The (device, inode) of all that the process maps, as in MapsLine.  Raises OSError."""
    return set(re.findall(r" (\w+:\w+) (\d+) ", read_proc(pid, "maps").decode("latin-1")))


def smaps_entries(pid: int) -> list[bytes]:
    """The lines of /proc/PID/smaps for each mapping.  The kernel walks all page tables.  Raises OSError."""
    return list(filter(None, _SMAPS_ENTRY.split(read_proc(pid, SMAPS))))


def empty_mappings(pid: int) -> set[tuple[int, int]]:
    """Start and end of each mapping that has no pages, in memory or in swap.  See `smaps_entries`."""
    ranges = (_RANGE.match(entry.decode("latin-1")) for entry in smaps_entries(pid) if not _HAS_PAGES.search(entry))
    return {(int(one[1], 16), int(one[2], 16)) for one in ranges if one}


def _maps_line(line: str) -> MapsLine:
    return MapsLine(*line.split(None, 5))


def read_mappings(pid: int) -> list[Mapping]:
    """All user-space mappings in address order, with paths as the process sees them."""
    return parse_mappings(read_own_text(pid, "maps"))


def read_layout(pid: int) -> list[Mapping]:
    """Like `read_mappings`, but cheaper.  For a body in a jail only the last component of a path is reliable."""
    return parse_mappings(read_text(pid, "maps"))


def read_locked(pid: int) -> list[tuple[int, int]]:
    """Start and end of every mapping whose pages are locked in memory."""
    if read_status(pid).get("VmLck", "0 kB").split()[0] == "0":
        return []
    return [(start, end) for _, start, end in read_flagged(pid, ("lo",))]


def read_flagged(pid: int, flags: Container[str]) -> list[tuple[str, int, int]]:
    """(flag, start, end) for each of the given VmFlags that a mapping has.  The kernel walks all page tables."""
    found, start, end = [], 0, 0
    for line in _SMAPS_LINES.findall("\n" + read_text(pid, "smaps")):
        if (range_ := _RANGE.match(line)) is not None:
            start, end = int(range_[1], 16), int(range_[2], 16)
        elif line.startswith("VmFlags:"):
            found += [(flag, start, end) for flag in line.split() if flag in flags]
    return found


def read_vm_flags(pid: int) -> list[tuple[MapsLine, list[str], int]]:
    """Each mapping with its VmFlags and its protection key.  The kernel walks all page tables."""
    entries: list[tuple[MapsLine, dict[str, str]]] = []
    for line in _SMAPS_LINES.findall("\n" + read_text(pid, "smaps")):
        if line[0].isupper():
            name, _, value = line.partition(":")
            entries[-1][1][name] = value
        else:
            entries.append((_maps_line(line), {}))
    return [(line, fields["VmFlags"].split(), int(fields.get("ProtectionKey", 0))) for line, fields in entries]


def parse_mappings(text: str) -> list[Mapping]:
    """Parse the text of /proc/PID/maps."""
    return list(_parsed_mappings(text))


@functools.lru_cache(maxsize=1)  # a move reads the unchanged file some ten times
def _parsed_mappings(text: str) -> tuple[Mapping, ...]:
    found = []
    for line in filter(None, text.split("\n")):  # not splitlines(): a name may contain other line separators
        addresses, permissions, offset, _, inode, *rest = line.split(None, 5)  # cheaper than a MapsLine
        low, _, high = addresses.partition("-")
        if (start := int(low, 16)) < TASK_TOP:
            name = rest[0].replace("\\012", "\n") if rest else ""
            name = SHARED_ANONYMOUS if name == _AS_RESTORED else name
            found.append(Mapping(start, int(high, 16), permissions, int(offset, 16), int(inode), name))
    return tuple(found)


def read_memory_totals(pid: int) -> dict[str, int]:
    """The sums of /proc/PID/smaps_rollup in bytes, by name.  The kernel walks all page tables for that."""
    sums = fields_of(read_text(pid, "smaps_rollup").splitlines()[1:])
    return {name: int(value.split()[0]) << 10 for name, value in sums.items()}


def vdso_of(mappings: list[Mapping]) -> Mapping | None:
    """The vdso's mapping; None if there is none."""
    return next((mapping for mapping in mappings if mapping.name == VDSO), None)


def without(mappings: list[Mapping], *ranges: tuple[int, int]) -> list[Mapping]:
    """The mappings with the address `ranges` cut out.  A mapping that overlaps a range is trimmed or split.

    A range may be only part of a mapping, because the kernel merges adjacent ones.
    """
    for low, high in ranges:
        kept = []
        for m in mappings:
            if m.end <= low or high <= m.start:
                kept.append(m)
                continue
            for start, end in ((m.start, min(m.end, low)), (max(m.start, high), m.end)):
                if start < end:
                    offset = m.offset + start - m.start if m.is_file else m.offset
                    kept.append(Mapping(start, end, m.flags, offset, m.inode, m.name))
        mappings = kept
    return mappings


def count_mappings(pid: int) -> int:
    """Much cheaper than parsing them.  Raises ProcessGone."""
    with as_process_gone(pid):
        return len(read_once_per_survey(read_lines, f"/proc/{pid}/maps"))


def read_threads(pid: int) -> list[int]:
    """Thread ids, the main thread first."""
    try:
        tids = [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
    return sorted(tids, key=lambda tid: (tid != pid, tid))


def read_status(pid: int) -> dict[str, str]:
    """The fields of /proc/PID/status."""
    with as_process_gone(pid):
        return status_fields(pid)


def own_id(status: dict[str, str], what: str) -> int:
    """NSpid, NStgid, NSpgid or NSsid from the result of `read_status`, in the process's own PID namespace."""
    return int(status[what].split()[-1])


def read_stat(pid: int, tid: int = 0) -> ProcStat:
    """The fields of /proc/PID/stat, or those of one thread.  Raises ProcessGone."""
    with as_process_gone(pid):
        return read_stat_line(f"{pid}/task/{tid}" if tid else pid)


def argument_range(pid: int) -> tuple[int, int]:
    """Start and end of argv and environ, as ps reads them."""
    fields = read_stat(pid)
    return fields.arg_start, fields.env_end


def heap_start(pid: int) -> int:
    """The address above which brk(2) grows the heap."""
    return read_stat(pid).start_brk


def has_waiting_timer(pid: int) -> bool:
    """Whether the signal of a POSIX timer is pending and blocked.  CRIU would lose its overrun count."""
    timers = sum({1 << int(timer["signal"].partition("/")[0]) >> 1 for timer in read_timers(pid)})
    for tid in os.listdir(f"/proc/{pid}/task") if timers else ():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            status = status_fields(f"{pid}/task/{tid}")
            if (int(status["SigPnd"], 16) | int(status["ShdPnd"], 16)) & int(status["SigBlk"], 16) & timers:
                return True
    return False


def read_timers(pid: int) -> list[dict[str, str]]:
    """The POSIX timers of /proc/PID/timers, one dictionary each with `ID`, `signal`, `notify`, `ClockID`."""
    timers: list[dict[str, str]] = []
    try:
        text = read_text(pid, "timers")
    except OSError, ProcessGone:
        return []
    for line in text.splitlines():
        name, _, value = line.partition(":")
        if name == "ID":
            timers.append({})
        if timers:
            timers[-1][name] = value.strip()
    return timers


def read_text(pid: int, name: str) -> str:
    """A file of /proc/PID. Raises ProcessGone."""
    with as_process_gone(pid):
        return read_proc(pid, name).decode(errors="surrogateescape")


@contextlib.contextmanager
def as_process_gone(pid: int) -> Iterator[None]:
    """Turn the errors by which /proc reports that a process has ended into ProcessGone."""
    try:
        yield
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
