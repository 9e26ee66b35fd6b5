"""The sentences about a job whose host is lost, which the shims, the commands and the view all use."""

from __future__ import annotations

from typing import Final

NEEDS_CONSENT: Final = "recovery-inexact"
"""The `why_lost_code` of a job that only its user can have recovered."""
SET_ASIDE_DAYS: Final = 7
"""How long the files that a rollback takes away are kept."""


def consent_advice(pid: int) -> str:
    """What the user of such a job can do."""
    return f"To recover it all the same, run `mosctl recover --inexact {pid}`."


def why_waiting(pid: int, why_lost: str, why_lost_code: str) -> str:
    """Why a job that waits for its host is not recovered; empty if it will be."""
    if not why_lost:
        return ""
    advice = f" {consent_advice(pid)}" if why_lost_code == NEEDS_CONSENT else ""
    return f"It cannot be recovered{' unasked' if advice else ''}: {why_lost}.{advice}"


def kept_files_notice(pid: int, directory: str) -> str:
    """Where the files are that a rollback has taken away."""
    return f"What process {pid} had written since its recovery point is kept in {directory} for {SET_ASIDE_DAYS} days."
