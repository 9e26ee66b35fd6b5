"""Finds the compilers on a search path.  A build starts many runs at once, before the daemon can learn of them."""

import contextlib
import os
import shutil

from omprotocol.known_programs import PLACED_AT_FIRST, profile_of


def compilers_on(search_path: str) -> list[str]:
    """The files of the commands PLACED_AT_FIRST, without symbolic links.  Blocks."""
    commands = filter(None, (shutil.which(name, path=search_path) for name in PLACED_AT_FIRST))
    return [path for path in dict.fromkeys(map(os.path.realpath, commands)) if not _is_also_a_build_tool(path)]


def _is_also_a_build_tool(path: str) -> bool:
    """A proxy may be one file under the names of all its tools, which the catcher cannot tell apart."""
    with contextlib.suppress(OSError):  # it has been removed, or its directory cannot be listed
        if (status := os.stat(path)).st_nlink > 1:
            with os.scandir(os.path.dirname(path)) as entries:
                return any(one.inode() == status.st_ino and not profile_of(one.name).can_be_learned for one in entries)
    return False
