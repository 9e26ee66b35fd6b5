"""Ghost files: deleted files that are still open, whose contents CRIU copies into the images.

A restore briefly recreates each as NAME.cr.ID.ghost in its old directory.  The id must be unique on the node: programs
that use the same names, as MPI jobs do in /dev/shm, would otherwise remove each other's files.
"""

import os
import re
import secrets
import stat
from pathlib import Path

from migrated.images.image import decode, decode_first, edit, edit_files, encode, read, read_first
from migrated.images.messages import RemapType
from migrated.images.open_files import regular_files
from migrated.images.processes import tasks

REMAPS = "remap-fpath.img"
"""The image that lists the open files whose name is gone."""
_ID_BITS = 30
_RELOCATED = re.compile(r"/.*/deleted-[0-9a-f]+-of-([0-9]+)/[^/]+")
_WRITTEN_COPY = re.compile(r"/dev/.*/deleted-[0-9a-f]+/[^/]+")
_GHOST_DIRECTORY = re.compile(r"removed\.cr\.[0-9a-f]+\.ghost")


def randomize_ghost_ids(images_dir: str) -> None:
    """Give the ghost files random ids.  Raises ValueError, OSError."""
    new: dict[int, int] = {}  # a file that was opened several times has one image
    with edit(Path(images_dir, REMAPS)) as remaps:
        for remap in remaps:
            if remap.remap_type == RemapType.GHOST:
                old = remap.remap_id
                if old not in new:
                    new[old] = secrets.randbits(_ID_BITS) | 1 << _ID_BITS
                    Path(images_dir, _image_name(old)).rename(Path(images_dir, _image_name(new[old])))
                remap.remap_id = new[old]


def name_ghost_directories(images_dir: str) -> None:
    """Give removed directories unique names in their nearest ancestor that still exists.

    CRIU recreates each under its old name, and removes it after the process has been told to run.  If another directory
    has that name by then, CRIU removes that one, or fails, and the process is lost.  The dumped processes must still
    exist, under the PIDs in the images.  Raises ValueError, OSError.
    """
    ghosts = {
        file: ghost
        for file, ghost in _ghosts(images_dir).items()
        if stat.S_ISDIR(read_first(Path(images_dir, _image_name(ghost))).mode)
    }
    if not ghosts:
        return
    root = b"/proc/%d/root" % tasks(images_dir)[0].pid
    names: dict[int, bytes] = {}
    with edit_files(images_dir, "reg") as files:
        for file in files:
            if (ghost := ghosts.get(file.id)) is not None:
                parent = os.path.dirname(file.name)
                while len(parent) > 1 and not os.path.isdir(root + parent):
                    parent = os.path.dirname(parent)
                file.name = names.setdefault(ghost, os.path.join(parent, b"removed.cr.%x.ghost" % ghost))


def ghost_directories(images: dict[str, bytes]) -> list[str]:
    """The directories that a restore of these images creates, and leaves if it is interrupted.  Raises ValueError."""
    paths = (file.path for file in regular_files(images).values()) if REMAPS in images else ()
    return [path for path in paths if _GHOST_DIRECTORY.fullmatch(os.path.basename(path))]


def relocate_ghosts(images_dir: str, uid: int) -> None:
    """Move ghost files into the images directory if the restore cannot or should not create them where they were.

    That applies to programs, libraries and files that `uid` does not own; most are libraries replaced by an upgrade.
    A file that is open for writing may grow, so it stays unless the user could not create it there.  Call this before
    the restore, with the same root directory as the processes.  Raises ValueError, OSError.
    """
    if not (ghosts := _ghosts(images_dir)):
        return
    with edit_files(images_dir, "reg") as files:
        written = {ghosts.get(file.id) for file in files if file.flags & os.O_ACCMODE}
        for file in files:
            if (ghost := ghosts.get(file.id)) is None:
                continue
            status = read_first(Path(images_dir, _image_name(ghost)))
            is_foreign = status.uid != uid or bool(file.build_id)
            is_written = ghost in written
            if (is_written or not is_foreign) and _can_create(file.name, status.mode, uid, is_written=is_written):
                continue
            origin = "" if is_written else f"-of-{original_inode(os.fsdecode(file.name)) or status.ino}"
            directory = Path(images_dir, f"deleted-{ghost:x}{origin}")
            directory.mkdir(exist_ok=True)
            file.name = os.path.join(os.fsencode(directory), os.path.basename(file.name) or b"#")


def original_inode(path: str) -> int:
    """For the path of a read-only copy from `relocate_ghosts`, the inode number of the file at home; otherwise 0."""
    return int(match[1]) if (match := _RELOCATED.fullmatch(path)) else 0


def is_written_copy(path: str) -> bool:
    """Whether `relocate_ghosts` has put a file there that is open for writing."""
    return bool(_WRITTEN_COPY.fullmatch(path))


def _can_create(name: bytes, mode: int, uid: int, *, is_written: bool) -> bool:
    """Whether the user may be able to create a ghost file of this mode next to `name`, and open it."""
    if not stat.S_ISREG(mode):
        return True
    parent = next(path for path in Path(os.fsdecode(name)).parents if os.path.lexists(path)).stat()
    if name.endswith(b"/") or not stat.S_ISDIR(parent.st_mode):  # the former: created with O_TMPFILE on another node
        return False
    may_write = parent.st_mode & (stat.S_IWUSR if parent.st_uid == uid else stat.S_IWGRP | stat.S_IWOTH)
    return not uid or bool(may_write and mode & stat.S_IRUSR and (mode & stat.S_IWUSR or not is_written))


def without_ghost(images: dict[str, bytes], descriptions: set[int], inode: int) -> tuple[dict[str, bytes], set[int]]:
    """Remove the ghost file with this inode number from the images.  Raises ValueError.

    Returns the new images, and the ids in `descriptions` of the open files that CRIU would have opened from that ghost
    file or from a temporary hard link.
    """
    if REMAPS not in images:
        return images, set()
    remaps = list(decode(REMAPS, images[REMAPS]))
    unmapped: set[int] = set()
    rest = dict(images)
    for remap in (remap for remap in remaps if remap.orig_id in descriptions):
        name = _image_name(remap.remap_id)
        if remap.remap_type == RemapType.LINKED:
            unmapped.add(remap.orig_id)
        elif remap.remap_type == RemapType.GHOST and decode_first(name, images[name]).ino == inode:
            unmapped.add(remap.orig_id)
            rest.pop(name, None)
    rest[REMAPS] = encode(REMAPS, images[REMAPS], (remap for remap in remaps if remap.orig_id not in unmapped))
    return rest, unmapped


def ghost_inodes(images: dict[str, bytes]) -> set[int]:
    """The inode numbers of the deleted files that are copied into the images.  Raises ValueError."""
    return {decode_first(name, raw).ino for name, raw in images.items() if name.startswith("ghost-file-")}


def _ghosts(images_dir: str) -> dict[int, int]:
    """Map the id of each open file that has a ghost file to the id of that ghost file."""
    remaps = read(Path(images_dir, REMAPS), missing_ok=True)
    return {remap.orig_id: remap.remap_id for remap in remaps if remap.remap_type == RemapType.GHOST}


def _image_name(ghost: int) -> str:
    return f"ghost-file-{ghost:x}.img"
