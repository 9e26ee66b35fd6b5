"""Tells the saver when its job has changed in a way that calls for a new check."""

from __future__ import annotations

import itertools
import os
import shutil

from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.temporary_tree import ENTRIES_MAX, size_of, walk

_LOWEST_LIMIT_BYTES = 1 << 20


class JobChanges:
    """Compares the job's traits from one look to the next.  A trait counts once it has been seen twice in a row."""

    def __init__(self, pid: int, path: str, tmpdir: str) -> None:
        self._pid, self._directory, self._tmpdir = pid, os.path.dirname(path), tmpdir
        self._seen: set[str] | None = None
        self._lasting: set[str] = set()
        self._harmless: set[str] = set()
        self._suspects: set[str] = set()
        self.copy_limit_bytes = _LOWEST_LIMIT_BYTES
        """As the last check has reported it."""

    def look(self) -> str:
        """Returns an obstacle that is plain without a check, as a sentence, or "".  Blocks."""
        try:
            job = request("checkpoint.traits", {"pid": self._pid})
            free_bytes = shutil.disk_usage(self._directory).free
        except MosixError as error:
            return "" if error.code in ("timeout", "busy") else error.message  # a slow daemon still saves the job
        except OSError as error:
            return f"{self._directory} cannot be used: {error.strerror}."
        traits = {*job["marked"], *job["minor"], *self._of_sizes(list(job["outputs"].values()))}
        self._lasting, self._seen = traits if self._seen is None else traits & self._seen, traits
        if not os.access(self._directory, os.W_OK):
            return f"{self._directory} cannot be written."
        return f"{self._directory} has no room for its memory." if free_bytes < job["memory_bytes"] else ""

    def needs_check(self) -> bool:
        """Whether the job has a new trait, or has lost a trait that it had at a failed check."""
        return self._lasting - self._harmless != self._suspects

    def note_check(self, *, has_passed: bool) -> None:
        """Call it after each check or save."""
        if has_passed:
            self._harmless |= self._lasting
        self._suspects = self._lasting - self._harmless

    def _of_sizes(self, outputs: list[int]) -> list[str]:
        tree, limit = list(itertools.islice(walk(self._tmpdir), ENTRIES_MAX + 1)), self.copy_limit_bytes
        traits = [f"output {number} above {limit}" for number in range(sum(size > limit for size in outputs))]
        return traits + [f"TMPDIR above {limit}"] * (size_of(tree) > limit or len(tree) > ENTRIES_MAX)
