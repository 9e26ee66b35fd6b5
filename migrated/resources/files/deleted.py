"""Chooses which of a tree's deleted files stay at home, instead of travelling as CRIU's ghost files.

A ghost file is a copy: it has a new inode number, no other name and no lock.  A file that stays is served like a shared
one (see migrated.mfs.server.shared_descriptions).  The guest can find it only by its name in /proc, in its former
directory, so this is not possible for every file.

A file is copied if it is only mapped, is in /dev/shm, has the same former name as another deleted file, or is not
readable and writable by the user where it was.  So is one that was deleted while away, on a file system without file
handles.  The copy of a deleted library, or of a file that the user could not recreate, is kept in the host's memory,
and the process gets the original back when it returns (originals.py), or a memfd if it has the file open for writing.
"""

import contextlib
import os
from collections.abc import Container, Iterable, Mapping

from migrated.images.hard_links import name_in
from migrated.linux.credentials import Credentials, acting_as
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.shared_descriptions import has_lost_name, is_tmpfile, owner_may_use

_NAME_BYTES_MAX = 255


def files_kept_at_home(
    links: Mapping[Key, str], locked: Container[Key], taken: Iterable[str], user: Credentials
) -> list[Key]:
    """The keys of the files that stay at home, among those that the /proc `links` lead to.

    `taken` lists the paths of files that stay anyway.
    """
    needed: dict[Key, str] = {}
    wanted: dict[str, Key] = {}
    for key, link in links.items():
        with contextlib.suppress(OSError):  # closed meanwhile
            path, status = os.readlink(link), os.stat(link)
            is_own = status.st_uid == user.uid
            if (is_own and is_tmpfile(link)) or _cannot_be_copied(link, is_locked=key in locked):
                needed[key] = path
            elif is_own and not status.st_nlink and not path.startswith("/dev/") and _can_be_found(path, status, user):
                wanted.setdefault(os.path.basename(path), key)
    names = set(map(os.path.basename, (*taken, *needed.values())))
    return [*needed, *(key for name, key in wanted.items() if name not in names)]


def _cannot_be_copied(link: str, *, is_locked: bool) -> bool:
    """Whether a copy would not do: the file is locked, or still has a name, but not in its former directory.

    A file with another name in that directory is opened by that name; see migrated.images.hard_links.
    """
    if not os.stat(link).st_nlink:
        return is_locked
    return has_lost_name(link) and name_in(os.path.dirname(os.readlink(link)), link) is None


def _can_be_found(path: str, status: os.stat_result, user: Credentials) -> bool:
    """Whether a guest could look the file up.  Raises OSError if its directory is gone or closed to the user."""
    directory, name = os.path.split(os.fsencode(path))
    if len(name) > _NAME_BYTES_MAX or not owner_may_use(status):
        return False
    with acting_as(user):
        return os.stat(directory + b"/.").st_dev == status.st_dev
