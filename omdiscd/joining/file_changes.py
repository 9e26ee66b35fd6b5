"""Changes to a few small files that are undone together when the `with` block fails."""

from __future__ import annotations

import os
from pathlib import Path
from types import TracebackType

from omprotocol.errors import MosixError


class FileChanges:
    """Each file is replaced atomically. One that exists keeps its mode; a symbolic link is followed."""

    def __init__(self) -> None:
        self._before: dict[Path, bytes | None] = {}

    @property
    def paths(self) -> list[Path]:
        """The files that were written, in order."""
        return list(self._before)

    def write(self, path: Path, content: bytes, new_mode: int) -> None:
        """Replace or create a file. Raises MosixError `not-stored`."""
        path = path.resolve()
        try:
            before = path.read_bytes() if path.exists() else None
            _replace(path, content, new_mode if before is None else path.stat().st_mode)
        except OSError as error:
            raise MosixError("not-stored", f"{path} cannot be written: {error.strerror}. Nothing changed.") from None
        self._before.setdefault(path, before)

    def __enter__(self) -> FileChanges:
        return self

    def __exit__(self, kind: type[BaseException] | None, _error: object, _traceback: TracebackType | None) -> None:
        if kind is not None:
            for path, before in reversed(self._before.items()):
                if before is None:
                    path.unlink()
                else:
                    _replace(path, before, path.stat().st_mode)


def _replace(path: Path, content: bytes, mode: int) -> None:
    draft = path.with_name(f".{path.name}.new")
    draft.unlink(missing_ok=True)
    with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode & 0o777), "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    draft.replace(path)
