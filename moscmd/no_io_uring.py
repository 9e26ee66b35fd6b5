"""A preloaded library in which io_uring_setup(2) fails, as on a kernel without it.

libuv, the event loop of Node.js and Julia, creates rings that no setting turns off, and uses plain system calls if that
fails.  It has to go through syscall(3), which the library replaces.  A seccomp filter would catch more programs, but a
process that has one cannot migrate, and cannot run setuid programs.

With `mosrun --no-io-uring` the call fails in every process.  With `mosrun --wide` it fails only in a process that
contains libuv, because another program may depend on io_uring.
"""

import os
from pathlib import Path

from moscmd.mosrun_options import EXIT_OWN_FAULT
from moscmd.no_io_uring_program import LIBRARY, SOURCE_SHA256
from moscmd.user_cache import own_cache
from omprotocol.atomic_file import replace_file
from omprotocol.errors import MosixError


def library() -> bytes:
    """The shared object."""
    return LIBRARY


def preload() -> None:
    """Refuse io_uring to all programs that this process starts.  Raises MosixError."""
    try:
        add_to_preloads(install_library())
    except OSError as error:
        why = f"--no-io-uring cannot keep its library in {error.filename}: {error.strerror}"
        advice = "The program was not started. Set XDG_CACHE_HOME to another directory of yours."
        raise MosixError("no-library", f"{why}. {advice}", EXIT_OWN_FAULT) from None
    os.environ["OPENMOSIX_NO_IO_URING"] = "1"


def add_to_preloads(path: Path) -> None:
    """Have the programs that this process starts load the library."""
    others = os.environ.get("LD_PRELOAD", "")
    if str(path) not in others:
        os.environ["LD_PRELOAD"] = f"{others} {path}".lstrip()  # last: a sanitizer's runtime insists on being first


def install_library() -> Path:
    """Write the library to the user's cache unless it is there.  Raises OSError, also if the loader could not use it.

    Each version has its own name, because running jobs and checkpoints need the file that they have mapped.
    """
    path = own_cache() / f"no-io-uring-{SOURCE_SHA256[:8]}.so"
    if not path.exists() or path.read_bytes() != library():
        replace_file(path, library())
    return path
