"""The result of one check.  Pure."""

from collections.abc import Sequence
from typing import Literal

import msgspec


class Finding(msgspec.Struct, frozen=True):
    """`text` is one line; for a failure it gives the cause and the fix. `subject` names the node that was checked."""

    check: str
    state: Literal["ok", "failed", "skipped"]
    text: str
    subject: str = "this node"


def judged(check: str, failures: Sequence[str], otherwise: str) -> list[Finding]:
    """One failed finding per entry of `failures`, or a single passed one with the text `otherwise`."""
    return [Finding(check, "failed", text) for text in failures] or [Finding(check, "ok", otherwise)]
