"""The files that hold a node map.

The *active map*, `Paths.map_file`, is the one that the daemon reads. It is either a file that `setpe` has installed or
a symbolic link to the *boot map*: the first that exists of /etc/openmosix.map, /etc/mosix.map and /etc/hpc.map.
"""

import os
from pathlib import Path

from omprotocol.static_map import StaticMap, parse_map
from omprotocol.text_files import read_text
from omprotocol.this_machine import resolve

_BOOT_MAPS = "/etc/openmosix.map /etc/mosix.map /etc/hpc.map"


def read_map(path: Path) -> StaticMap:
    """Read and check a map. Raises MosixError `bad-map` with file and line, or OSError. Blocks on host names."""
    return parse_map(read_text(path, "bad-map"), resolve, str(path))


def boot_maps() -> list[Path]:
    """The boot maps that exist, in order of precedence. OPENMOSIX_MAPS overrides where they are looked for."""
    return [path for path in _boot_map_names() if path.is_file()]


def is_boot_link(active: Path) -> bool:
    """Whether the active map is a link to a boot map, which may be gone."""
    return active.is_symlink() and active.readlink() in _boot_map_names()


def deactivate(active: Path) -> Path | None:
    """Remove the active map. Returns the name under which it is kept, None if it was a link or missing."""
    if is_boot_link(active):
        active.unlink()
    elif active.exists():
        return active.rename(active.with_name(active.name + ".off"))
    return None


def _boot_map_names() -> list[Path]:
    return [Path(name).absolute() for name in (os.environ.get("OPENMOSIX_MAPS") or _BOOT_MAPS).split()]
