"""Changes to a few small files that are undone together when the `with` block fails."""

from pathlib import Path
from types import TracebackType

from omprotocol.atomic_file import replace_file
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
            replace_file(path, content, new_mode if before is None else path.stat().st_mode & 0o777)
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
                    replace_file(path, before, path.stat().st_mode & 0o777)
