"""At daemon start, clears the switches that an init script set only to empty the node before stopping.

The script cannot clear them itself while the daemon still runs, because guests would come back.
"""

from dataclasses import replace
from pathlib import Path

from omdiscd.admin.store import load_settings, save_settings

FILE_NAME = "undo-at-start"
"""Below the state directory; holds the words `noblock` and `nolstay`, or one of them."""


def undo_stop(state_dir: Path) -> None:
    """Apply the file to the stored settings and remove it. Call it before they are loaded. Raises OSError."""
    path = state_dir / FILE_NAME
    try:
        words = path.read_bytes().split()
    except FileNotFoundError:
        return
    stored = load_settings(state_dir)
    block, lstay = stored.block and b"noblock" not in words, stored.lstay and b"nolstay" not in words
    save_settings(state_dir, replace(stored, block=block, lstay=lstay), sync=True)
    path.unlink()
