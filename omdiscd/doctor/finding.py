"""The result of one check.  Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec


class Finding(msgspec.Struct, frozen=True):
    """`text` is one line; for a failure it has the cause and the cure. `subject` is whom the check was about."""

    check: str
    state: Literal["ok", "failed", "skipped"]
    text: str
    subject: str = "this node"


def judged(check: str, failures: Sequence[str], otherwise: str) -> list[Finding]:
    """One finding for each failure, or one that says `otherwise`."""
    return [Finding(check, "failed", text) for text in failures] or [Finding(check, "ok", otherwise)]
