"""Chooses the map at boot, and tells the administrator of every map that is not used.

See `omprotocol.map_files` for the terms. Every function returns messages for the administrator.
"""

from pathlib import Path

from migrated.home.journal import Journal
from migrated.jail.guest_records import known_guests
from migrated.jail.placed_processes import placed_away, placed_guests
from migrated.probe.status import boot_id
from omprotocol.errors import MosixError
from omprotocol.map_files import boot_maps, deactivate, is_boot_link, read_map
from omprotocol.paths import Paths
from omprotocol.this_machine import find_own


def choose_map(paths: Paths, wants_discovery: bool) -> list[str]:
    """Activate the boot map, unless `setpe` has installed a map since it was last changed. Raises OSError."""
    active = paths.map_file
    if _has_migrated_processes(paths):
        return unused_maps(active, "the nodes keep their numbers while this one has guests or processes away")
    if is_boot_link(active):
        active.unlink()
    maps = boot_maps()
    boot = maps[0] if maps else None
    if wants_discovery:
        return [
            f"The map {path} is not used, because openmosix.config sets AUTODISC=1: nodes are found by autodiscovery. "
            f"To use the map, remove that line and type: setpe -W -f {path}"
            for path in (deactivate(active), boot)
            if path is not None
        ]
    if boot is None:
        return []
    messages = [
        f"The map {other} is not used, because {boot} comes first. To use it instead, type: mv {other} {boot}"
        for other in maps[1:]
        if _differ(other, boot)
    ]
    if active.exists() and active.stat().st_mtime_ns >= boot.stat().st_mtime_ns:
        return messages + unused_maps(active)
    try:
        find_own(read_map(boot), None)
    except (MosixError, OSError) as error:
        instead = f"keeping the map {active}" if active.exists() else "falling back to autodiscovery"
        return [
            *messages,
            f"Invalid configuration in map-file {boot}: {instead}.",
            str(error),
            f"Correct the file, then type: setpe -W -f {boot}",
        ]
    if boot.name != "openmosix.map":
        messages.append(f"The name {boot} is deprecated, use /etc/openmosix.map.")
    if (kept := deactivate(active)) is not None and _differ(kept, boot):
        messages.append(
            f"The map that setpe installed is not used, because {boot} is newer. To go back, type: setpe -W -f {kept}"
        )
    active.unlink(missing_ok=True)  # a dangling symlink
    active.symlink_to(boot)
    return messages


def unused_maps(active: Path, why: str = "") -> list[str]:
    """Return a warning if there is a boot map that the daemon will not use."""
    boot = next(iter(boot_maps()), None)
    if boot is None or (active.exists() and not _differ(active, boot)):
        return []
    if not why and active.exists():
        why = f"the map {active} takes precedence"
    elif not why:
        why = "omdiscd finds the nodes by autodiscovery unless it is started with --find-map"
    return [f"The map {boot} is not used, because {why}. To use it, type: setpe -W -f {boot}"]


def _has_migrated_processes(paths: Paths) -> bool:
    records = Journal(paths.journal_dir).records()
    others = (read(paths.run_dir) for read in (known_guests, placed_guests, placed_away))
    return any(record.boot_id == boot_id() for record in records) or any(others)


def _differ(one: Path, other: Path) -> bool:
    try:
        return not one.samefile(other) and read_map(one) != read_map(other)
    except MosixError, OSError:
        return True
