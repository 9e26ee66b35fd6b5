"""The folder in which a restart keeps what it takes away from the job's files.  Nothing removes it afterwards."""

import contextlib
import itertools
import os
import tempfile
from collections.abc import Sequence
from pathlib import Path

from migrated.checkpoint.file.records import SavedJob
from omprotocol.atomic_file import sync_path
from omprotocol.temporary_tree import FOLDER_PREFIX

_NAME_BYTES = 200


class AsideFolder:
    """A new folder, made on demand, in the first of `places` that is writable and is not below a working directory.

    A job that lists its directory would otherwise take the files for its own.
    """

    def __init__(self, job: SavedJob, places: Sequence[str]) -> None:
        directories = {state.cwd for state in job.states} - {"/"}
        self._places = sorted(places, key=lambda place: any(map(Path(place).resolve().is_relative_to, directories)))
        self.path = ""

    def name_for(self, path: str) -> str:
        """A free path in the folder for the contents of `path`.  Raises OSError."""
        self.path = self.path or self._create()
        name = os.fsdecode(os.fsencode(os.path.basename(path))[:_NAME_BYTES])
        names = (f"{self.path}/{name}.after-checkpoint-{number}" for number in itertools.count(1))
        return next(one for one in names if not os.path.lexists(one))

    def remove_if_empty(self) -> None:
        """For a restart that is refused."""
        if self.path and not os.listdir(self.path):
            os.rmdir(self.path)

    def _create(self) -> str:
        for place in self._places[:-1]:
            with contextlib.suppress(OSError):  # the next place is tried
                return _new_folder(place)
        return _new_folder(self._places[-1])


def _new_folder(place: str) -> str:
    os.makedirs(place, 0o700, exist_ok=True)
    folder = tempfile.mkdtemp(prefix=f"{FOLDER_PREFIX}set-aside-", dir=place)
    sync_path(place)
    return folder
