"""Asks logind whether somebody is at the machine's keyboard."""

from __future__ import annotations

import subprocess

from omprotocol.timeouts import scaled

_COMMAND = ("loginctl", "show-seat", "--property=IdleHint", "--value", "seat0")
_TIMEOUT_S = scaled(5.0)


def is_seat_in_use() -> bool:
    """Whether a session at the machine's own screen and keyboard is not idle.  Blocks.

    Raises OSError or SubprocessError if there is no logind or no seat.
    """
    done = subprocess.run(_COMMAND, check=True, stdin=subprocess.DEVNULL, capture_output=True, timeout=_TIMEOUT_S)
    return done.stdout.strip() == b"no"
