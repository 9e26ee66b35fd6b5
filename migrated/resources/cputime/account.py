"""An account in the memory of its process, laid out as amend.c reads it.

The process can write there, so nothing that is read is trusted further than to be its own CPU time.
"""

from __future__ import annotations

import logging
import os
import struct
from typing import Final

from migrated.core.cpu_time import Account, Times
from migrated.core.errors import ProcessGone
from migrated.core.x86 import WORD
from migrated.probe.maps import read_layout
from migrated.ptrace.tracee import Tracee
from migrated.resources.cputime.hooks import ACCOUNT_BYTES, find_account, hook

_log = logging.getLogger(__name__)
_HEAD: Final = struct.Struct("=4Q6q")
_ENTRY: Final = struct.Struct("=4q")
_ENTRIES_MAX: Final = (ACCOUNT_BYTES - _HEAD.size) // _ENTRY.size
"""Of children and threads together; further threads begin at nought at every place."""


def read_account(pid: int, own_pid: int) -> Account | None:
    """The account of a process that stands still and calls itself `own_pid`; None when it has none that can be read.

    Raises ProcessGone.
    """
    try:
        with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
            address = find_account(read_layout(pid), lambda at, size: os.pread(memory.fileno(), size, at))
            if address is None:
                return None
            _, whose, threads, owed, *times = _HEAD.unpack(os.pread(memory.fileno(), _HEAD.size, address))
            if whose != own_pid or threads + owed > _ENTRIES_MAX:
                return None
            raw = os.pread(memory.fileno(), (threads + owed) * _ENTRY.size, address + _HEAD.size)
            entries = [(number, Times.within_range(values)) for number, *values in _ENTRY.iter_unpack(raw)]
    except (OSError, struct.error):
        return None
    account = Account(Times.within_range(times[:3]), Times.within_range(times[3:]), dict(entries[:threads]))
    for child, more in entries[threads:]:
        account = account.credited(child, more)
    return account


def write_account(tracee: Tracee, own_pid: int, account: Account, *, may_hook: bool) -> None:
    """Give a held process its account; one that has no room for it gets that if we `may_hook` it (see `hook`).

    A failure is logged and not raised: no move depends on this, the process is told its kernel's figures then.
    """
    owed = list(account.owed.items())[:_ENTRIES_MAX]
    threads = list(account.threads.items())[: _ENTRIES_MAX - len(owed)]
    entries = b"".join(_ENTRY.pack(number, *times.values_ns) for number, times in (*threads, *owed))
    times_ns = (*account.own.values_ns, *account.children.values_ns)
    try:
        mappings = read_layout(tracee.tid)
        address = find_account(mappings, tracee.read)
        if address is None and may_hook:
            address = hook(tracee, mappings)
        if address is not None:
            generation = (int.from_bytes(tracee.read(address, 8), "little") + 1) & WORD
            tracee.write(address, _HEAD.pack(generation, own_pid, len(threads), len(owed), *times_ns) + entries)
    except (OSError, ProcessGone) as error:
        _log.warning("cpu_time.not_carried", extra={"pid": own_pid, "why": str(error)})
