"""Follows a daemon through the restart that a new cluster key or a new setting causes."""

import time
from typing import Any

from moscmd.setpe_daemon import STARTING_S
from omprotocol.control import request
from omprotocol.errors import EXIT_NO_DAEMON, MosixError

_LOOK_S = 0.1


def await_restart(old_boot_id: str) -> None:
    """Return when the new daemon answers, and no longer waits for its node number.  Raises MosixError."""
    deadline = time.monotonic() + STARTING_S
    while (status := restarted_status(old_boot_id)) is None or status["state"] == "joining":
        if time.monotonic() > deadline:
            raise MosixError("not-started", "The change is stored, but omdiscd did not restart: see its log.")
        time.sleep(_LOOK_S)


def restarted_status(old_boot_id: str) -> dict[str, Any] | None:
    """The status of the new daemon; None while the old one or none answers.  Raises MosixError."""
    try:
        status = request("status")
    except MosixError as error:
        if error.exit_status != EXIT_NO_DAEMON and error.code != "bad-answer":
            raise
        return None
    return None if status["boot_id"] == old_boot_id else status
