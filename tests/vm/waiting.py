"""Waiting for what happens in a machine."""

import time
from collections.abc import Callable

from tests.vm.images import SCALE

PATIENCE_S = 40.0 * SCALE
"""For one command or one wait, unless a scenario says otherwise."""


def wait_for[T](what: str, probe: Callable[[], T | None], timeout: float = PATIENCE_S, pause: float = 1.0) -> T:
    """Return the first true result of `probe`; fail the scenario when there is none in time."""
    deadline = time.monotonic() + timeout
    while not (result := probe()):
        assert time.monotonic() < deadline, f"waited {timeout:.0f} s for {what}"
        time.sleep(pause)
    return result
