"""Name and command line that `ps` shows for a helper process: "om-files for PID 812".

Helpers are forks of one interpreter and would all show its command line.  The title is written over that, and is cut
to its length.  It never names the job's program, so that a `pkill -f` for the job does not match a helper.
Source: get_mm_proctitle in fs/proc/base.c.
"""

import contextlib
import ctypes
from typing import Final

from migrated.linux.libc import libc
from migrated.linux.procfs import read_stat_line, status_fields

PREFIX: Final = "om-"
NAMES: Final = frozenset(
    PREFIX + role
    for role in (
        *("zygote", "home", "guest", "hold", "jail", "files", "pages", "dump", "teller", "limits"),
        *("mfs-client", "mfs-server", "mfs-files", "mfs-digests"),
        *("catcher", "placer", "standing", "spawner", "reader"),
    )
)
"""The names of all helpers."""
_PR_SET_NAME: Final = 15


class _Title:
    """This process's title, which a fork inherits.

    Its address is read from /proc/self at import.  Later that can fail: a helper that enters a jail's mount namespace,
    but not its PID namespace, has no entry in the jail's /proc.
    """

    stat = read_stat_line("self")
    start, end = stat.arg_start, stat.arg_end
    subject = ""


def set_title(role: str, subject: str | None = None) -> None:
    """Rename this process to om-`role`.  `subject` says what it works for; None keeps the inherited subject."""
    if subject is not None:
        _Title.subject = subject
    libc.prctl(_PR_SET_NAME, (PREFIX + role).encode(), 0, 0, 0)
    room = _Title.end - _Title.start
    text = f"{PREFIX}{role} {_Title.subject}".rstrip().encode()[: max(0, room - 2)]
    # When the last byte is not NUL, the kernel shows the text up to the first NUL and no padding.
    ctypes.memmove(_Title.start, (text + b"\0").ljust(room), room)


def erase_initial_environment() -> None:
    """Overwrite the variables that this process got at exec, which `ps e` shows.  They must have been unset."""
    stat = read_stat_line("self")
    ctypes.memset(stat.env_start, 0, stat.env_end - stat.env_start)


def is_helper(tid: int, *roles: str) -> bool:
    """Whether this is a thread of a helper with one of these roles.  Any user can take the name, so it must be root."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        status = status_fields(tid)
        return status["Name"] in {PREFIX + role for role in roles} and status["Uid"].split()[0] == "0"
    return False


def is_debugger(tracer: int) -> bool:
    """Whether the thread that a TracerPid names exists, and belongs neither to a helper nor to a helper's CRIU."""
    try:
        status = status_fields(int(status_fields(tracer)["Tgid"]))
        while status["Name"] == "criu":
            status = status_fields(int(status["PPid"]))
    except FileNotFoundError, ProcessLookupError:
        return False
    saved_uid = status["Uid"].split()[2]  # the effective uid is a user's while a helper acts for it
    return not (status["Name"].startswith(PREFIX) and saved_uid == "0")
