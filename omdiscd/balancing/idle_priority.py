"""Runs guests at idle priority, through their control groups.

Nice value and scheduling policy are not touched: the guest would see them, and would take them to its next node.

The idle priority is lifted while guests leave, because saving a process takes CPU time and it is frozen meanwhile.
"""

import contextlib
import logging
import subprocess
from collections.abc import Iterable
from pathlib import Path

from migrated.linux.cgroup_limits import PREFIX as _JAIL_PREFIX
from omdiscd.balancing.cgroups import groups_of, read_file
from omdiscd.balancing.guest_groups import GUEST_PREFIX, guest_members
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
SLICE = "openmosix.slice"
"""Holds all guests under systemd. A weight only counts among siblings, so it is the slice that must be idle."""
V1_GROUP = "openmosix-idle"
_SYSTEMCTL_S = scaled(10.0)
_IDLE_VALUES = {"cpu.idle": "1", "cpu.weight": "1", "cpu.shares": "2"}
"""The idle value for each control file; the first that exists is used. cpu.idle needs Linux 5.15."""


class IdlePriority:
    """The groups that are idle are listed in `record`, so that a later daemon can reset them. Every method blocks."""

    def __init__(self, record: Path) -> None:
        self._record = record
        lines = (line.partition(" ") for line in read_file(record.parent, record.name).splitlines())
        self._idle = {Path(group): weight for weight, _, group in lines}  # with the weight that each had before
        self._failed: set[int] = set()

    def lower(self, guests: Iterable[int]) -> None:
        """Give these guests, and their descendants, idle priority. A failure is logged once per guest."""
        before, failed = dict(self._idle), set()
        for group in before:
            if group.name == V1_GROUP:
                with contextlib.suppress(OSError):  # it is not empty
                    group.rmdir()
        self._idle = {group: was for group, was in before.items() if group.name == SLICE or group.exists()}
        for pid in guests:
            try:
                if pid not in self._failed and (found := _group_for(pid)) is not None and found not in self._idle:
                    self._idle[found] = _make_idle(found)
            except (OSError, subprocess.SubprocessError) as error:
                failed.add(pid)
                log.warning("lending.guest_keeps_normal_priority", extra={"pid": pid, "error": str(error)})
            failed |= self._failed & {pid}
        self._failed = failed
        if self._idle != before:
            self._store()

    def reset(self) -> None:
        """Give all guests normal priority."""
        if not self._idle:
            return
        for group, weight in self._idle.items():
            try:
                _restore(group, weight)
            except (OSError, subprocess.SubprocessError) as error:
                if group.exists():
                    log.warning("lending.group_stays_idle", extra={"group": str(group), "error": str(error)})
        self._idle = {}
        self._store()

    def _store(self) -> None:
        try:
            self._record.write_text("".join(f"{weight} {group}\n" for group, weight in self._idle.items()))
        except OSError as error:
            log.warning("lending.not_stored", extra={"path": str(self._record), "error": error.strerror})


def _group_for(pid: int) -> Path | None:
    """The cgroup that sets the guest's CPU weight, created if needed. None if the guest is gone. Raises OSError."""
    if version_1 := groups_of(pid, "cpu"):
        jail = next((group for group in version_1 if group.name.startswith(_JAIL_PREFIX)), None)
        return jail or _move_below(version_1[0], guest_members(pid))
    groups = groups_of(pid, "")
    for group in reversed(groups):
        if group.name == SLICE:
            return group
        if group.name.startswith((_JAIL_PREFIX, GUEST_PREFIX)):
            if not (group / "cpu.weight").exists():
                (group.parent / "cgroup.subtree_control").write_text("+cpu")
            return group
    if Path(f"/proc/{pid}").exists():
        raise OSError("it is in no control group with a cpu controller")
    return None


def _move_below(present: Path, members: Iterable[int]) -> Path:
    """Move guests into a shared idle cgroup. In cgroup v1 only a guest with a CPU quota has a cpu cgroup of its own."""
    group = present if present.name == V1_GROUP else present / V1_GROUP
    group.mkdir(mode=0o755, exist_ok=True)
    for pid in set(members) - set(map(int, read_file(group, "cgroup.procs").split())):
        with contextlib.suppress(ProcessLookupError):
            (group / "cgroup.procs").write_text(str(pid))
    return group


def _make_idle(group: Path) -> str:
    """Make the cgroup idle and return its previous weight, for `_restore`."""
    if group.name == SLICE:
        weight = "idle" if read_file(group, "cpu.idle") == "1" else read_file(group, "cpu.weight") or "100"
        try:
            _set_slice_weight("idle")
        except subprocess.CalledProcessError:  # "idle" came with systemd 252
            _set_slice_weight("1")
        return weight
    path = _weight_file(group)
    weight = path.read_text().strip()
    path.write_text(_IDLE_VALUES[path.name])
    return weight


def _restore(group: Path, weight: str) -> None:
    if group.name == SLICE:
        _set_slice_weight(weight)
    else:
        _weight_file(group).write_text(weight)


def _weight_file(group: Path) -> Path:
    for name in _IDLE_VALUES:
        if (group / name).exists():
            return group / name
    raise OSError(f"{group} has no cpu controller")


def _set_slice_weight(weight: str) -> None:
    command = ["systemctl", "set-property", "--runtime", SLICE, f"CPUWeight={weight}"]
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL, capture_output=True, timeout=_SYSTEMCTL_S)
