"""Shows a guest the mount table of its home in place of the jail's.

/proc has that table once for each process.  So a copy from home is mounted on the two files of each process that
arrives or starts a program.  The kernel removes these mounts when the process is reaped.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from migrated.jail.criu_runtime import JAIL_DIR
from migrated.linux import syscalls
from migrated.linux.procfs import innermost_id

_NAMES: Final = ("mounts", "mountinfo")
_BYTES_MAX: Final = 400 << 10
"""The jail's /dev has room for two such files."""
_CLONE_FS: Final = 0x200
_NEVER_READING: Final = re.compile(r"(.*-)?(gcc|g\+\+|cc1|cc1plus|clang|as|collect2|ld(\.bfd|\.gold)?)(-\d+)?")
"""The programs of a C compiler, which are spared the half millisecond that the mounts cost."""


def read_mount_tables() -> dict[str, bytes]:
    """At home: the contents of the files, by name.  Empty if they are too large.  Raises OSError."""
    tables = {name: Path("/proc/self", name).read_bytes() for name in _NAMES}
    return tables if max(map(len, tables.values())) <= _BYTES_MAX else {}


def store_mount_tables(tables: Mapping[str, bytes], init_pid: int) -> None:
    """Keep home's tables in the jail of `init_pid`.  May block on home.  Raises OSError."""
    for name in tables.keys() & _NAMES:
        copy = Path(f"/proc/{init_pid}/root{JAIL_DIR}", name)
        copy.write_bytes(tables[name])
        copy.chmod(0o444)


def show_mount_tables(pid: int) -> None:
    """Have a process see the tables that are stored in its jail, if any.  May block on home.  Raises OSError."""
    if not _NEVER_READING.fullmatch(os.path.basename(os.readlink(f"/proc/{pid}/exe"))):
        with open(f"/proc/{pid}/ns/mnt", "rb", buffering=0) as namespace, ThreadPoolExecutor(1) as own_thread:
            own_thread.submit(_mount, namespace.fileno(), innermost_id(pid)).result()


def _mount(namespace: int, pid_in_jail: int) -> None:
    """The calling thread stays in the jail's mount namespace."""
    syscalls.unshare(_CLONE_FS)
    syscalls.set_namespace(namespace, syscalls.CLONE_NEWNS)
    for name in _NAMES:
        copy, target = f"{JAIL_DIR}/{name}", f"/proc/{pid_in_jail}/{name}"
        if os.path.exists(copy) and not os.path.samefile(copy, target):
            syscalls.mount(copy, target, None, syscalls.MS_BIND)
