"""Asks logind whether somebody is at the machine's keyboard.  Source: org.freedesktop.login1(5)."""

import subprocess
import time
from collections.abc import Mapping
from typing import Final

from omprotocol.timeouts import scaled

CONSOLE_IDLE_S: Final = 300.0
"""For how long a key on a text console counts.  logind itself waits half an hour."""
_TIMEOUT_S = scaled(5.0)
_OF_SESSION: Final = ("Class", "Type", "LockedHint", "IdleHint", "IdleSinceHint")


def is_seat_in_use() -> bool:
    """Whether somebody uses the session on the machine's own screen.  Blocks.

    Raises OSError or SubprocessError if there is no logind or no seat.
    """
    session = _properties("show-seat", "seat0", "ActiveSession").get("ActiveSession")
    return bool(session and is_in_use(_properties("show-session", session, *_OF_SESSION), time.time()))


def is_in_use(session: Mapping[str, str], now_s: float) -> bool:
    """Judge a session by its properties, at this Unix time.

    logind calls a desktop "not idle" until that says otherwise, which login screens and some desktops never do.  So
    the hint counts only once it has changed.  For a text console, `IdleSinceHint` is the time of the last key.
    """
    is_unlocked = session.get("Class", "").startswith("user") and session.get("LockedHint") != "yes"
    since_s = int(session.get("IdleSinceHint") or 0) / 1e6
    is_recent = session.get("Type") != "tty" or now_s - since_s < CONSOLE_IDLE_S
    return is_unlocked and session.get("IdleHint") == "no" and since_s > 0 and is_recent


def _properties(verb: str, subject: str, *names: str) -> dict[str, str]:
    command = ["loginctl", verb, subject, *(f"--property={name}" for name in names)]
    done = subprocess.run(command, check=True, stdin=subprocess.DEVNULL, capture_output=True, timeout=_TIMEOUT_S)
    lines = (line.partition("=") for line in done.stdout.decode(errors="replace").splitlines())
    return {name: value for name, _, value in lines}
