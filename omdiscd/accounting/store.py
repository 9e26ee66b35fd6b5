"""Keeps the counters across restarts, in `accounting.json` below the state directory."""

import logging
import time
from pathlib import Path

import msgspec

from omdiscd.accounting.counters import Snapshot
from omprotocol.atomic_file import replace_file

log = logging.getLogger(__name__)
FILE_NAME = "accounting.json"


def load(state_dir: Path) -> Snapshot:
    """The stored counters; empty ones if the file is missing or damaged. Blocks briefly."""
    path = state_dir / FILE_NAME
    try:
        return msgspec.json.decode(path.read_bytes(), type=Snapshot)
    except FileNotFoundError:
        pass
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        log.warning("accounting.restarted_from_zero", extra={"path": str(path), "error": str(error)})
    return Snapshot(since=time.time())


def save(state_dir: Path, snapshot: Snapshot) -> None:
    """Replace the file atomically; a failure is logged. Blocks for one small write without a sync."""
    path = state_dir / FILE_NAME
    try:
        replace_file(path, msgspec.json.encode(snapshot), sync=False)
    except OSError as error:
        log.warning("accounting.not_stored", extra={"path": str(path), "error": error.strerror})
