"""Skips the tests of idle jobs where perf events are forbidden, as in many containers."""

import os

import pytest

from migrated.linux.switch_events import switch_event


def require_switch_events() -> None:
    try:
        with switch_event(os.getpid()):
            pass
    except PermissionError as error:
        pytest.skip(str(error))
