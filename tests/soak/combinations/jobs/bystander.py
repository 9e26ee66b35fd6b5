"""The job's user at other work, on files that openMosix has no reason to touch."""

from __future__ import annotations

import os
from pathlib import Path


class Bystander:
    """Makes `folders`, and works in each.  `owner` is a user and a group."""

    def __init__(self, owner: tuple[int, int], *folders: Path) -> None:
        self._owner, self._folders, self._turn = owner, folders, 0
        self._changed: set[Path] = set()
        for folder in folders:
            folder.mkdir()
            os.chown(folder, *owner)
            os.link(self._write(folder / "notes"), folder / "hard-link")
            (folder / "symbolic-link").symlink_to("notes")
            self._write(folder / "report")
            self._write(folder / "table-0")
        self._left = self._state()

    def work(self) -> None:
        """Remove a file, make one, append to one, and move an older file over a newer one."""
        self.differences()
        self._turn += 1
        for folder in self._folders:
            (folder / f"table-{self._turn - 1}").unlink(missing_ok=True)
            self._write(folder / f"table-{self._turn}")
            self._write(folder / "notes")
            os.utime(older := self._write(folder / "final"), (0, 10**9 - self._turn))
            older.replace(folder / "report")
        self._left = self._state()

    def differences(self) -> list[str]:
        """What somebody else has ever changed."""
        self._changed |= {path for path, _ in self._state().items() ^ self._left.items()}
        return [f"the bystander's {path.parent.name}/{path.name} has changed" for path in sorted(self._changed)]

    def _write(self, path: Path) -> Path:
        with path.open("a") as file:
            file.write(f"{path.name} of turn {self._turn}\n")
        os.chown(path, *self._owner)
        return path

    def _state(self) -> dict[Path, tuple[object, ...]]:
        """The ctime stands for all attributes."""
        paths = [path for folder in self._folders if folder.exists() for path in (folder, *folder.iterdir())]
        return {one: (one.lstat().st_ino, one.lstat().st_ctime_ns, one.is_file() and one.read_bytes()) for one in paths}
