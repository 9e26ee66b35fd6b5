"""The paths of the regular files that a placed job inherits (see mfs/server/standing/inherited_files.py). Pure."""

from typing import Final

from migrated.core.deleted_suffix import DELETED

INHERITED_DIRECTORY: Final = ".openmosix-inherited"
"""The name of an unlisted directory in the root."""


def inherited_path(number: int) -> str:
    """The path, in the jail, of the open file that home has given this number."""
    return f"/{INHERITED_DIRECTORY}/{number}"


def inherited_number(link: str) -> int | None:
    """The number of the inherited file to which a link in /proc/PID/fd leads; None for any other file."""
    directory, _, name = link.removesuffix(DELETED).rpartition("/")
    return int(name) if directory == f"/{INHERITED_DIRECTORY}" and name.isdecimal() else None
