"""The journal of placed jobs.  Its records serve only to end the deputies of a placer that has died."""

import logging
from pathlib import Path

from migrated.home.journal import JobJournal, Journal, Record

_log = logging.getLogger(__name__)


class PlacedJournal(JobJournal):
    """Writes the usual records, but never syncs, which would hold up all other jobs.

    No decision depends on a record, since a placed job has no original that could run.  So a failure stops no step.  If
    the placer then dies, the deputy stays until it is killed.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._files = Journal(directory)

    def write(self, record: Record, *, sync: bool = True) -> None:
        try:
            self._files.write(record, sync=False)
        except OSError as error:
            _log.error("journal.unwritable", extra={"pid": record.pid, "why": str(error)})

    def remove(self, pid: int) -> None:
        self._files.unlink(pid)
