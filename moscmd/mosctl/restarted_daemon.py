"""Follows a daemon through the restart that a new cluster key causes."""

from __future__ import annotations

from typing import Any

from omprotocol.control import request
from omprotocol.errors import EXIT_NO_DAEMON, MosixError


def restarted_status(old_boot_id: str) -> dict[str, Any] | None:
    """The status of the new daemon; None while the old one or none answers.  Raises MosixError."""
    try:
        status = request("status")
    except MosixError as error:
        if error.exit_status != EXIT_NO_DAEMON and error.code != "bad-answer":
            raise
        return None
    return None if status["boot_id"] == old_boot_id else status
