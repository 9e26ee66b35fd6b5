"""The directories in which users find what rollbacks have taken away: one for each rollback, for a limited time.

They lie beside the state directory, which users may be unable to enter and which a purge of the package removes.  Each
belongs to its user, and only root can add or remove one.  All functions block.
"""

import contextlib
import logging
import os
import shutil
import tempfile
import time
from pathlib import Path
from typing import Final, NamedTuple

from omprotocol.recovery_notices import SET_ASIDE_DAYS

_log = logging.getLogger(__name__)
_TIME: Final = "%Y%m%d-%H%M%S"
_TIME_LENGTH: Final = len("20000101-000000")
_BLOCK_BYTES: Final = 512


class KeptDirectory(NamedTuple):
    """What a rollback at the Unix time `made_s` has taken away from the job `pid` of the user `uid`."""

    path: str
    pid: int
    uid: int
    made_s: float


class SetAsideStore:
    """The store of the node with this state directory."""

    def __init__(self, state_dir: Path) -> None:
        self.path = state_dir.with_name(f"{state_dir.name}-undone")

    def add(self, pid: int, uid: int) -> Path:
        """A new directory for the files of the job `pid`.  Raises OSError."""
        with contextlib.suppress(FileExistsError):
            self.path.mkdir()
            self.path.chmod(0o755)
        directory = Path(tempfile.mkdtemp(prefix=f"{time.strftime(_TIME)}-{pid}-", dir=self.path))
        os.chown(directory, uid, -1)
        return directory

    def remove(self, directory: Path) -> None:
        """Remove a result of `add`, if it is still there.  A failure is logged."""
        try:
            if directory.exists():
                shutil.rmtree(directory)
        except OSError as error:
            _log.warning("recovery.files_not_removed", extra={"path": str(directory), "why": str(error)})

    def used_bytes(self, uid: int) -> int:
        """The room that this user's directories take."""
        total = 0
        for directory in self._directories():
            with contextlib.suppress(FileNotFoundError):  # it is being removed
                if directory.stat().st_uid == uid:
                    for _, _, names, fd in os.fwalk(directory):
                        total += sum(os.lstat(name, dir_fd=fd).st_blocks * _BLOCK_BYTES for name in names)
        return total

    def kept(self) -> list[KeptDirectory]:
        """All directories, oldest first."""
        found = []
        for directory in sorted(self._directories()):
            with contextlib.suppress(FileNotFoundError, ValueError):  # it is being removed, or is not ours
                made_s = time.mktime(time.strptime(directory.name[:_TIME_LENGTH], _TIME))
                pid = int(directory.name.split("-")[2])
                found.append(KeptDirectory(str(directory), pid, directory.stat().st_uid, made_s))
        return found

    def expire(self, now_s: float) -> None:
        """Remove the directories whose time is over at this Unix time."""
        oldest = time.strftime(_TIME, time.localtime(now_s - SET_ASIDE_DAYS * 24 * 3600))
        for directory in self._directories():
            if directory.name[:_TIME_LENGTH] < oldest:
                _log.info("recovery.files_expired", extra={"path": str(directory)})
                self.remove(directory)

    def _directories(self) -> list[Path]:
        return list(self.path.glob("[0-9]*-*-*-*"))
