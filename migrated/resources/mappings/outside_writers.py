"""Finds the files that a tree reads with read(2) while another process writes to them through a mapping.

No event tells a host of such writes, so its cache would keep the old contents.  Only reads /proc.  The home shim
searches once a second, or less often if that would take more than 0.5 % of a processor.  It pauses while the job
uses no such file.
"""

import contextlib
import os
import stat
from collections.abc import Collection, Iterable, Mapping

from migrated.core.name_services import SSSD_CACHES
from migrated.linux.cached_stat import stat_cached
from migrated.probe.file_users import FileKey, descends_from, is_data_file, mapped_files, open_files


def data_files(pids: Iterable[int], skipped: Collection[FileKey] = ()) -> dict[FileKey, str]:
    """The files that these processes have open for reading, other than libraries and installed ones, with names."""
    found, procfs = {}, os.stat("/proc").st_dev  # its files cannot be mapped
    for file, link in (item for pid in pids for item in open_files(pid).items()):
        with contextlib.suppress(OSError):  # closed meanwhile
            name = os.fsencode(os.readlink(link)).decode(errors="replace")
            if name.startswith(SSSD_CACHES):  # its clients only map it, which fails on a host
                continue
            if file in skipped or (status := stat_cached(link)).st_dev == procfs:
                continue
            if is_data_file(name, status) and os.lstat(link).st_mode & stat.S_IRUSR:
                found[file] = name
    return found


def written_outside(files: Mapping[FileKey, str], own: Collection[int]) -> str:
    """The name of one of the files that a process outside `own` has mapped shared and writable; empty if none."""
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()) if files else ():
        with contextlib.suppress(OSError):  # it maps a file of a file system that is gone
            for file, mapped in mapped_files([pid]).items():
                if file in files and mapped.is_writable and not descends_from(pid, own):
                    return files[file]
    return ""
