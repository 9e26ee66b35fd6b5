"""What `mostime` says of the loss of a host: which of its command's jobs wait, and where a rollback has kept files."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from moscmd.process_places import Places, ask_places
from omprotocol.recovery_notices import kept_files_notice

LOOK_S = 10.0


@contextlib.contextmanager
def telling_of_waits(say: Callable[[str], None]) -> Iterator[None]:
    """Meanwhile, `say` once of each descendant that it waits and is not recovered.  Enter it after the last fork."""
    is_over = threading.Event()

    def watch() -> None:
        told: set[int] = set()
        while not is_over.wait(LOOK_S):
            stuck = _stuck(places := ask_places())
            for pid in sorted(stuck - told):
                say(places.waiting_notice(pid))
            told = stuck

    threading.Thread(target=watch, name="waiting jobs", daemon=True).start()
    try:
        yield
    finally:
        is_over.set()


def notes_on_kept_files(since_s: float) -> list[str]:
    """One for each rollback of this user's jobs since that Unix time."""
    kept = (one for one in ask_places().kept_files if one.made_s >= int(since_s))
    return [kept_files_notice(one.pid, one.path) for one in kept]


def _stuck(places: Places) -> set[int]:
    return {pid for pid, place in places.by_pid.items() if place.is_waiting and place.why_lost and _is_ours(pid)}


def _is_ours(pid: int) -> bool:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        while pid and pid != os.getpid():
            pid = int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])
    return pid == os.getpid()
