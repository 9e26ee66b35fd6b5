"""Where each machine is now, by its node ID.  The daemon publishes this in the run directory, and shims read it.

A shim outlives a change of the address, and so of the number, of the node at its other end.
"""

from pathlib import Path
from typing import Final, NamedTuple

from omprotocol.atomic_file import replace_file
from omprotocol.paths import Paths

_DIRECTORY: Final = "nodes"


class Whereabouts(NamedTuple):
    """A machine's node number and address."""

    node: int
    address: str


def publish(run_dir: Path, node_id: str, place: Whereabouts) -> None:
    """Every user can read it, because file servers have no privileges.  Raises OSError."""
    directory = run_dir / _DIRECTORY
    directory.mkdir(exist_ok=True)
    directory.chmod(0o755)
    replace_file(directory / node_id, f"{place.node} {place.address}\n".encode(), sync=False)


def locate(node_id: str, last: Whereabouts) -> Whereabouts:
    """Where that machine is; `last` if it has no node ID, or nothing is known of it."""
    try:
        node, address = (Paths.from_environment().run_dir / _DIRECTORY / node_id).read_text().split()
    except OSError:
        return last
    return Whereabouts(int(node), address)
