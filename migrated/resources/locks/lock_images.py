"""File locks in the images.

The kernel of a host does not know the locks that the home node holds for a guest, so a dump there misses them.  They
are added here, and the restore takes them again.
"""

from collections.abc import Iterable

from migrated.core.file_locks import FLOCK, OPEN_FILE, POSIX, TO_THE_END, FileLock
from migrated.images.image import empty_image, frame
from migrated.images.messages import FileLockEntry

_IMAGE = "filelocks.img"
_FLAGS = {POSIX: 1, FLOCK: 2, OPEN_FILE: 4}  # FL_POSIX, FL_FLOCK, FL_OFD in CRIU's criu/include/file-lock.h


def with_file_locks(images: dict[str, bytes], locks: Iterable[FileLock]) -> dict[str, bytes]:
    """The images with these locks added."""
    return images | {_IMAGE: images.get(_IMAGE, empty_image(_IMAGE)) + b"".join(map(_framed, locks))}


def _framed(lock: FileLock) -> bytes:
    length = 0 if lock.end >= TO_THE_END else lock.end - lock.start + 1
    return frame(
        FileLockEntry(flag=_FLAGS[lock.kind], type=lock.type, pid=lock.pid, fd=lock.fd, start=lock.start, len=length)
    )
