"""Loads and saves ~/.mtoprc, where mtop's W key stores the sort order, the filters and the refresh interval.

As in top, a missing or invalid file is ignored.
"""

import json
import os
from pathlib import Path
from typing import Any

from omprotocol.errors import MosixError
from omprotocol.text_files import read_text

FILE_NAME = ".mtoprc"
_KINDS: dict[str, type] = {
    "sort": str,
    "reverse": bool,
    "user": str,
    "idle": bool,
    "command_line": bool,
    "delay": float,
}


def load() -> dict[str, Any]:
    """Return the saved settings, without any of the wrong type."""
    try:
        stored = json.loads(read_text(_path(), "bad-config"))
    except OSError, MosixError, ValueError, RecursionError:
        return {}
    if not isinstance(stored, dict):
        return {}
    return {name: stored[name] for name, kind in _KINDS.items() if isinstance(stored.get(name), kind)}


def save(values: dict[str, Any]) -> Path:
    """Save the settings and return the file's path. Raises OSError."""
    path = _path()
    path.write_text(json.dumps({name: kind(values[name]) for name, kind in _KINDS.items()}) + "\n", encoding="utf-8")
    return path


def _path() -> Path:
    return Path(os.environ.get("HOME") or "/") / FILE_NAME
