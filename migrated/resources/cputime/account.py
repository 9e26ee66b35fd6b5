"""Reads and writes a process's CPU time account, which lies in its own memory in the layout that amend.c expects.

The account holds what must be added to the local kernel's counters.  The process can overwrite it, so its contents are
used only as that process's CPU time.
"""

import logging
import os
import struct
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.x86 import WORD
from migrated.probe.maps import read_layout
from migrated.ptrace.tracee import Tracee
from migrated.resources.cputime.hooks import ACCOUNT_BYTES, find_account, install_hooks
from migrated.resources.cputime.times import Account, Times

_log = logging.getLogger(__name__)
_HEADER: Final = struct.Struct("=4Q6q")
_ENTRY: Final = struct.Struct("=4q")
_ENTRIES_MAX: Final = (ACCOUNT_BYTES - _HEADER.size) // _ENTRY.size
"""The limit for children and threads together.  Further threads start from zero after every move."""


def read_account(pid: int, own_pid: int) -> Account | None:
    """The account of a stopped process, or None if it has no readable one.

    `own_pid` is its PID in its own namespace.  Raises ProcessGone.
    """
    try:
        with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
            address = find_account(read_layout(pid), lambda at, size: os.pread(memory.fileno(), size, at))
            if address is None:
                return None
            _, owner, threads, owed, *times = _HEADER.unpack(os.pread(memory.fileno(), _HEADER.size, address))
            if owner != own_pid or threads + owed > _ENTRIES_MAX:
                return None
            raw = os.pread(memory.fileno(), (threads + owed) * _ENTRY.size, address + _HEADER.size)
            entries = [(number, Times.within_range(values)) for number, *values in _ENTRY.iter_unpack(raw)]
    except OSError, struct.error:
        return None
    account = Account(Times.within_range(times[:3]), Times.within_range(times[3:]), dict(entries[:threads]))
    for child, more in entries[threads:]:
        account = account.credited(child, more)
    return account


def write_account(tracee: Tracee, own_pid: int, account: Account, *, may_hook: bool) -> None:
    """Write the account into a ptrace-stopped process.  With `may_hook`, install the hooks first if it has none.

    A failure is only logged: no move depends on it, and the process then sees the local kernel's counters.
    """
    owed = list(account.owed.items())[:_ENTRIES_MAX]
    threads = list(account.threads.items())[: _ENTRIES_MAX - len(owed)]
    entries = b"".join(_ENTRY.pack(number, *times.values_ns) for number, times in (*threads, *owed))
    times_ns = (*account.own.values_ns, *account.children.values_ns)
    try:
        mappings = read_layout(tracee.tid)
        address = find_account(mappings, tracee.read)
        if address is None and may_hook:
            address = install_hooks(tracee, mappings)
        if address is not None:
            generation = (int.from_bytes(tracee.read(address, 8), "little") + 1) & WORD
            tracee.write(address, _HEADER.pack(generation, own_pid, len(threads), len(owed), *times_ns) + entries)
    except (OSError, ProcessGone) as error:
        _log.warning("cpu_time.not_carried", extra={"pid": own_pid, "why": str(error)})
