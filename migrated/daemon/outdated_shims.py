"""Marks the shims that are out of date, because this node has another number, cluster key or protocol by now.

Such a shim keeps its connections and restores them after an outage, but must not be given a new host.
"""

import contextlib
from pathlib import Path
from typing import Final

from migrated.core.compatibility import PROTOCOL
from migrated.wire.placed_records import PLACERS
from omprotocol.certificates import Identity

_MARK: Final = "outdated"
_ISSUED_AS: Final = "shims-issued-as"


def home_directories(run_dir: Path) -> list[Path]:
    """The directories of all home shims and placers."""
    return [*run_dir.glob("away/*/"), *run_dir.glob(f"{PLACERS}/*/")]


def mark_outdated(run_dir: Path, identity: Identity) -> None:
    """Call this before the daemon starts a shim.  Raises OSError."""
    path, issued_as = run_dir / _ISSUED_AS, f"{PROTOCOL} {identity.node}\n{identity.authority_pem}"
    if path.exists() and path.read_text() != issued_as:
        for directory in home_directories(run_dir):
            with contextlib.suppress(FileNotFoundError):  # the shim has just ended
                (directory / _MARK).touch()
    path.write_text(issued_as)


def is_outdated(directory: Path) -> bool:
    """Whether the home shim or placer with this directory is."""
    return (directory / _MARK).exists()


def unmark(directory: Path) -> None:
    """A new shim is about to use the directory, or it is being removed."""
    (directory / _MARK).unlink(missing_ok=True)
