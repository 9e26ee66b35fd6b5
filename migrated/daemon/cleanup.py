"""Removes what killed shims leave behind: directories, cgroups and old outcome files.

An outcome file (`ID.fate`) records whether a guest ever ran.  The death of a guest shim kills everything in its jail,
but frozen processes die only when their cgroup is thawed.  All functions block and are idempotent.
"""

import contextlib
import logging
import shutil
import time
from collections.abc import Iterable
from pathlib import Path

from migrated.daemon.outdated_shims import unmark
from migrated.daemon.recovery import clear_work_dir
from migrated.deputy.core_dump import CORE_DIR_PREFIX
from migrated.deputy.process_lock import LOCK_NAME, is_free
from migrated.guest.main import NEVER_RAN, RAN
from migrated.jail.guest_records import read_guest
from migrated.linux import guest_cgroup
from migrated.linux.records import UnreadableRecord
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
OUTCOME_KEPT_S = 3600.0
"""How long an outcome file is kept.  Home asks within a minute; the rest is for troubleshooting."""
_CGROUP_TIMEOUT_S = scaled(10.0)


def forget_guest(directory: Path) -> None:
    """Remove the directory and cgroup of a guest whose shim is gone, and record whether it ever ran."""
    if directory.exists():
        with contextlib.suppress(OSError):
            directory.with_suffix(".fate").write_text(RAN if (directory / "ran").exists() else NEVER_RAN)
        shutil.rmtree(directory, ignore_errors=True)
    end_cgroups(directory.name)
    shutil.rmtree(directory, ignore_errors=True)  # the jail may have written there until it was killed


def end_cgroups(migration_id: str) -> None:
    """Kill what is left in the jail of a shim that is gone, and remove its cgroups."""
    with contextlib.suppress(OSError):
        if not guest_cgroup.end(migration_id, _CGROUP_TIMEOUT_S):
            _log.error("guest.cgroup_busy", extra={"migration": migration_id})


def guest_names(run_dir: Path) -> set[str]:
    """Return the migration IDs that have a guest directory."""
    return {directory.name for directory in (run_dir / "guests").glob("*/")}


def sweep_guests(run_dir: Path, names: Iterable[str], *, unborn: bool = False) -> None:
    """Remove the guests in `names` whose shim is gone; with `unborn`, also those that never wrote a record.

    Only a readable record proves that a shim is gone.  A guest with an unreadable one is logged and left running.
    """
    for name in names:
        directory = run_dir / "guests" / name
        try:
            if _is_abandoned(directory, unborn=unborn):
                forget_guest(directory)
        except UnreadableRecord as error:
            advice = "the guest is left running but is not listed here; `mosctl bring` on its home node takes it home"
            _log.error("guest.record_unreadable", extra={"why": str(error), "advice": advice})


def _is_abandoned(directory: Path, *, unborn: bool) -> bool:
    """Whether the guest's directory should be removed.  Raises UnreadableRecord."""
    record = directory / "guest.json"
    has_run = (directory / "ran").exists()  # the record is written before this file
    if record.exists():
        return read_guest(directory) is None
    if has_run:
        raise UnreadableRecord(record, "it is missing")
    return unborn


def sweep_away(run_dir: Path, known: set[int]) -> None:
    """Remove the directories of home shims that are gone, except for the PIDs in `known`, which have a record."""
    for directory in (run_dir / "away").glob("*/"):
        if directory.name.isdigit() and int(directory.name) not in known and is_free(directory):
            clear_work_dir(directory)
            with contextlib.suppress(OSError):
                unmark(directory)
                (directory / LOCK_NAME).unlink(missing_ok=True)
                directory.rmdir()
    for core_dir in run_dir.glob(f"{CORE_DIR_PREFIX}*"):
        if int(core_dir.name.removeprefix(CORE_DIR_PREFIX)) not in known:
            shutil.rmtree(core_dir, ignore_errors=True)


def remove_old_outcomes(run_dir: Path) -> None:
    """Remove the outcome files that are older than OUTCOME_KEPT_S.  Looks at every one, so call it seldom."""
    oldest = time.time() - OUTCOME_KEPT_S
    for path in (run_dir / "guests").glob("*.fate"):
        with contextlib.suppress(OSError):
            if path.stat().st_mtime < oldest:
                path.unlink()
