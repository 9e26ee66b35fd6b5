"""The sentences about a job whose host is lost, which the shims, the commands and the view all use."""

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


def stuck_pool_notice(group: int) -> str:
    """For a worker in this process group that waits for its host, and cannot be recovered.  Has no final full stop."""
    return f"Its whole pool is stuck meanwhile, and killing only the worker may leave it so. {pool_end_advice(group)}"


def slow_queue_notice(worker: str) -> str:
    """For a pool's worker that the adapter of `mosrun --wide` has not reached.  `worker` begins the sentence."""
    return (
        f"{worker} lacks the fast queue, so each task costs more round trips, and with short tasks its pool does not "
        "outlive a host. The fast queue needs mosrun --wide, CPython 3.8 to 3.15 without -E, -I or -S, and a pool of "
        "multiprocessing, concurrent.futures, multiprocess, joblib or loky."
    )


def pool_end_advice(group: int) -> str:
    """A pool replaces its workers, so a list of PIDs would not do.  Has no final full stop."""
    if group <= 1:  # kill(1) gives -0 and -1 other meanings
        return "To end the pool, kill its main process and then all its workers"
    return f"To end the pool and the rest of its process group, run `kill -9 -{group}`"


def kept_files_notice(pid: int, directory: str) -> str:
    """Where the files are that a rollback has taken away."""
    return f"What process {pid} had written since its recovery point is kept in {directory} for {SET_ASIDE_DAYS} days."
