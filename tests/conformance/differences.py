"""Rows that are known not to hold, with the reason as docs/TRANSPARENCY.md tells it.

A row that fails and is not named here makes the run fail.  One that is named and holds is named here in vain.
"""

from __future__ import annotations

DIFFERENCES = {
    "files/renamed_at_home": "a move on may fail while home has the file under another name; it goes on where it is",
}
