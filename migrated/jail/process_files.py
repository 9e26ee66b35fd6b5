"""Shows a guest the mounts, cgroups, network and uid map of its home in /proc/PID, in place of the jail's.

/proc has these entries once for each process and thread.  So stand-ins are mounted on them for each process that
arrives or starts a program, and for the others when an examined lookup reaches them.  The kernel removes these mounts
when the process is reaped.
"""

import os
from concurrent.futures import ThreadPoolExecutor

from migrated.jail.served_paths import PROCESS_FILES, STAND_INS
from migrated.linux import syscalls
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import status_field
from omprotocol.known_programs import profile_of


def cover_new_program(pid: int) -> None:
    """Like `cover_process_files`, unless the program is known not to read them.  They cost half a millisecond."""
    if profile_of(os.readlink(f"/proc/{pid}/exe")).reads_process_files:
        cover_process_files(pid)


def cover_process_files(tid: int, directory: str = "") -> None:
    """Cover the entries in the jail of a thread: those of its process, or in `directory`.

    Idempotent.  May block on home.  Raises OSError.
    """
    directory = directory or f"/proc/{status_field(tid, 'NStgid').split()[-1]}"
    with open(f"/proc/{tid}/ns/mnt", "rb", buffering=0) as namespace, ThreadPoolExecutor(1) as own_thread:
        own_thread.submit(_mount, namespace.fileno(), directory).result()


def _mount(namespace: int, directory: str) -> None:
    """The calling thread stays in the jail's mount namespace."""
    os.unshare(os.CLONE_FS)
    os.setns(namespace, os.CLONE_NEWNS)
    if stat_cached(f"{directory}/{PROCESS_FILES[-1]}").st_dev == stat_cached("/proc").st_dev:
        for name in PROCESS_FILES:
            syscalls.mount(f"{STAND_INS}/proc/self/{name}", f"{directory}/{name}", None, syscalls.MS_BIND)
