"""Reports the service's state to systemd through $NOTIFY_SOCKET. Does nothing without systemd.

Source: sd_notify(3), sd_watchdog_enabled(3).
"""

import contextlib
import os
import socket

from omprotocol.timeouts import scale

_START_S, _STOP_S = 300, 30
"""TimeoutStartSec= and TimeoutStopSec= of omdiscd.service."""


def notify(state: str) -> None:
    """Send `state`, such as READY=1, STOPPING=1 or WATCHDOG=1. Raises nothing, does not block."""
    where = os.environ.get("NOTIFY_SOCKET", "")
    if not where.startswith(("/", "@")):
        return
    address = "\0" + where[1:] if where[0] == "@" else where
    with (
        contextlib.suppress(OSError),
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK) as to,
    ):
        to.sendto(state.encode(), address)


def extend_timeout(seconds: float) -> None:
    """Extend the timeout of the current start or stop to `seconds` from now. It never shortens the unit's timeout."""
    notify(f"EXTEND_TIMEOUT_USEC={round(seconds * 1e6)}")


def notify_starting() -> None:
    """Stretch the start time-out by `[timeouts] scale`."""
    if scale() > 1:
        extend_timeout(_START_S * scale())


def notify_ready() -> None:
    """Say READY=1, and stretch the watchdog by `[timeouts] scale`."""
    period_s = watchdog_period_s()
    is_stretched = period_s is not None and scale() > 1
    notify(f"WATCHDOG_USEC={int(os.environ['WATCHDOG_USEC']) * scale()}\nREADY=1" if is_stretched else "READY=1")


def notify_leaving(*, is_to_return: bool) -> None:
    """Say RELOADING=1 or STOPPING=1, and stretch the time-out of that by `[timeouts] scale`."""
    notify("RELOADING=1" if is_to_return else "STOPPING=1")
    if scale() > 1:
        extend_timeout((_START_S if is_to_return else _STOP_S) * scale())


def watchdog_period_s() -> float | None:
    """Return how often to send WATCHDOG=1, half of what systemd asks for; None when it does not."""
    wanted_us = os.environ.get("WATCHDOG_USEC", "")
    if os.environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()) or not wanted_us.isdigit():
        return None
    return int(wanted_us) / 2e6 or None
