"""Stores the administrator's settings across restarts, in `admin.json` in the state directory.

A missing or damaged file gives the defaults and never keeps the daemon from starting. Writes are atomic.
"""

import json
import logging
from pathlib import Path

from omdiscd.core.admin import AdminSettings, from_plain, to_plain
from omprotocol.atomic_file import replace_file, sync_path

log = logging.getLogger(__name__)

FILE_NAME = "admin.json"
_LIMIT_BYTES = 1 << 16


def load_settings(state_dir: Path) -> AdminSettings:
    """Stored settings, or defaults. Blocks briefly; call it before the loop runs."""
    path = state_dir / FILE_NAME
    try:
        with open(path, "rb") as stored:
            plain = json.loads(stored.read(_LIMIT_BYTES))
    except FileNotFoundError:
        return AdminSettings()
    except (OSError, ValueError, RecursionError) as error:
        log.warning("admin.store_unreadable", extra={"path": str(path), "error": str(error)})
        return AdminSettings()
    return from_plain(plain) if isinstance(plain, dict) else AdminSettings()


def save_settings(state_dir: Path, settings: AdminSettings, *, sync: bool = False) -> None:
    """Store settings atomically. Without `sync`, this blocks only for one small write. Raises OSError."""
    text = json.dumps(to_plain(settings), indent=1) + "\n"
    replace_file(state_dir / FILE_NAME, text.encode(), sync=sync)


def sync_settings(state_dir: Path) -> None:
    """Make the stored settings survive a power cut. Waits for the disk. Raises OSError."""
    sync_path(state_dir / FILE_NAME)
    sync_path(state_dir)
