"""The rules by which a jail's filter also intercepts each new process, thread, process group and session.  Pure."""

import functools
from typing import Final

from migrated.core.syscall_filter import Entries
from migrated.core.syscall_rules import Rule
from migrated.core.syscall_table import EMULATED, numbers_of

FORKS: Final = numbers_of("fork vfork clone clone3")
CLONE_THREAD: Final = 0x10000


@functools.cache
def intercepting_forks(entries: Entries) -> Entries:
    """The table `entries` with those rules.  Every table intercepts clone3(2) already."""

    def entry_for(number: int) -> tuple[str, Rule]:
        name, rule = entries(number)
        return name, EMULATED if name in ("fork", "vfork", "clone", "setpgid", "setsid") else rule

    return entry_for
