"""Reading /proc/PID/maps and the threads of a process.

Only reads; raises ProcessGone when the process has ended.
"""

from __future__ import annotations

import os
import re
from collections.abc import Container

import msgspec

from migrated.core.errors import ProcessGone
from migrated.core.x86 import TASK_TOP
from migrated.probe.paths import read_own_text

VDSO, VVAR = "[vdso]", "[vvar]"
SPECIAL = frozenset({VDSO, VVAR, "[vvar_vclock]", "[vsyscall]", "[uprobes]"})
SHARED_ANONYMOUS = "/dev/zero (deleted)"
_AS_RESTORED = "/memfd:/dev/zero (deleted)"
"""What CRIU makes of shared anonymous memory, under the old name."""
_RANGE = re.compile(r"([0-9a-f]+)-([0-9a-f]+) ")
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
        """Whether it is memory without a file that children share."""
        return self.is_shared and self.name == SHARED_ANONYMOUS

    @property
    def is_special(self) -> bool:
        """Whether the kernel made it (vdso and friends)."""
        return self.name in SPECIAL

    @property
    def is_file(self) -> bool:
        """Whether a file lies behind it."""
        return self.inode != 0


def read_mappings(pid: int) -> list[Mapping]:
    """All mappings below the end of the user half, in address order."""
    return parse_mappings(read_own_text(pid, "maps"))


def read_layout(pid: int) -> list[Mapping]:
    """The same without the fork that takes for a body in a jail: only the last part of a file's name is right."""
    return parse_mappings(read_text(pid, "maps"))


def read_locked(pid: int) -> list[tuple[int, int]]:
    """Start and end of every mapping whose pages are locked in memory."""
    if read_status(pid).get("VmLck", "0 kB").split()[0] == "0":
        return []
    return [(start, end) for _, start, end in read_flagged(pid, ("lo",))]


def read_flagged(pid: int, flags: Container[str]) -> list[tuple[str, int, int]]:
    """Flag, start and end for each of these VmFlags of each mapping.  The kernel walks all page tables for that."""
    found, start, end = [], 0, 0
    for line in read_text(pid, "smaps").split("\n"):
        if (range_ := _RANGE.match(line)) is not None:
            start, end = int(range_[1], 16), int(range_[2], 16)
        elif line.startswith("VmFlags:"):
            found += [(flag, start, end) for flag in line.split() if flag in flags]
    return found


def parse_mappings(text: str) -> list[Mapping]:
    """Parse the text of /proc/PID/maps."""
    found = []
    for line in filter(None, text.split("\n")):  # a name may have what else ends a line for Python
        fields = line.split(None, 5)
        low, _, high = fields[0].partition("-")
        start, end = int(low, 16), int(high, 16)
        if start < TASK_TOP:
            name = fields[5].replace("\\012", "\n") if len(fields) > 5 else ""
            name = SHARED_ANONYMOUS if name == _AS_RESTORED else name
            found.append(Mapping(start, end, fields[1], int(fields[2], 16), int(fields[4]), name))
    return found


def vdso_of(mappings: list[Mapping]) -> Mapping | None:
    """The code that the kernel has put into the process; None without any."""
    return next((mapping for mapping in mappings if mapping.name == VDSO), None)


def without(mappings: list[Mapping], *ranges: tuple[int, int]) -> list[Mapping]:
    """The mappings with the address ranges cut out (the kernel may have merged ours with a neighbour)."""
    for low, high in ranges:
        kept = []
        for m in mappings:
            for start, end in ((m.start, min(m.end, low)), (max(m.start, high), m.end)):
                if start < end:
                    offset = m.offset + start - m.start if m.is_file else m.offset
                    kept.append(Mapping(start, end, m.flags, offset, m.inode, m.name))
        mappings = kept
    return mappings


def read_threads(pid: int) -> list[int]:
    """Thread ids, the main thread first."""
    try:
        tids = [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
    return sorted(tids, key=lambda tid: (tid != pid, tid))


def read_status(pid: int) -> dict[str, str]:
    """The fields of /proc/PID/status."""
    lines = (line.split(":", 1) for line in read_text(pid, "status").splitlines() if ":" in line)
    return {name: value.strip() for name, value in lines}


def own_id(status: dict[str, str], what: str) -> int:
    """NSpid, NStgid, NSpgid or NSsid of a `read_status`, as the process itself sees it."""
    return int(status[what].split()[-1])


def read_stat(pid: int, tid: int = 0) -> list[str]:
    """The fields of /proc/PID/stat, or those of one thread, after the name: 0 is the state (field 3 of proc(5))."""
    return read_text(pid, f"task/{tid}/stat" if tid else "stat").rsplit(")", 1)[1].split()


def argument_range(pid: int) -> tuple[int, int]:
    """Start and end of argv and environ, as ps reads them (fields 48 and 51 of proc(5))."""
    fields = read_stat(pid)
    return int(fields[45]), int(fields[48])


def read_timers(pid: int) -> list[dict[str, str]]:
    """The POSIX timers of /proc/PID/timers, one dictionary each with `ID`, `signal`, `notify`, `ClockID`."""
    timers: list[dict[str, str]] = []
    try:
        text = read_text(pid, "timers")
    except (OSError, ProcessGone):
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
    try:
        with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
            return file.read().decode(errors="surrogateescape")
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
