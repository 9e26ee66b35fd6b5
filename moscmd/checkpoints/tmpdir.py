"""The TMPDIR of a job of `mosrun --own-tmpdir`: a folder that outlasts a reboot, and holds only that job's files."""

import errno
import os
import tempfile
from pathlib import Path

from omprotocol.proc_stat import ProcStat
from omprotocol.process_rows import local_pids
from omprotocol.temporary_tree import FOLDER_PREFIX, LASTING_PLACE


def make_tmpdir() -> str:
    """Set TMPDIR to a new folder, and return it.  Raises OSError."""
    place, directory = Path(LASTING_PLACE).resolve(), os.getcwd()
    if not os.access(place, os.W_OK) or (directory != "/" and place.is_relative_to(directory)):
        place = Path("/tmp").resolve()  # a restart puts it back
    os.environ["TMPDIR"] = tempfile.mkdtemp(prefix=FOLDER_PREFIX, dir=place)
    return os.environ["TMPDIR"]


def remove_if_unused(tmpdir: str) -> None:
    """Remove the folder if it is empty, and the job has left no process behind.  For the saver.  Raises OSError."""
    began_ticks, seen = ProcStat.read(os.getpid()).start_ticks, {os.getpid()}
    for _ in range(2):  # a process may fork and exit during the first pass
        pids = local_pids() - seen
        if any(_may_use(pid, tmpdir, began_ticks) for pid in pids):
            return
        seen |= pids
    try:
        os.rmdir(tmpdir)
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.ENOENT):
            raise


def _may_use(pid: int, tmpdir: str, began_ticks: int) -> bool:
    """A process that is younger than the saver also counts if its environment is hidden, as by a new title."""
    try:
        fields = ProcStat.read(pid)
        if os.stat(f"/proc/{pid}").st_uid != os.getuid() or fields.state in "ZX":
            return False
    except OSError:  # it has ended, or is another user's
        return False
    try:
        environment = Path(f"/proc/{pid}/environ").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return False
    except PermissionError:
        environment = b""
    return os.fsencode(tmpdir) in environment if b"=" in environment else fields.start_ticks >= began_ticks
