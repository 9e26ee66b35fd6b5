"""The rules by which a guest of root is recalled before it takes another uid.  Pure.

Its jail has no private uid, so it would then belong to the host's account with that uid.  Other guests cannot change
their uid, and their calls are not intercepted: posix_spawn(3) makes one for each command of make(1).
"""

import functools
from typing import Final

from migrated.core.recall import Cause
from migrated.core.syscall_filter import Entries
from migrated.core.syscall_rules import INT, ByArgument, Recall, Rule

_UID_ARGUMENTS: Final = {"setuid": 1, "setreuid": 2, "setresuid": 3, "setfsuid": 1}
_ROOT_OR_UNCHANGED: Final = (0, INT)
_OTHER_USER: Final = Recall(Cause.SYSTEM_CALL, "become another user")


@functools.cache
def for_user(entries: Entries, *, is_root: bool) -> Entries:
    """The table `entries`, with those rules if the guest is root's."""

    def entry_for(number: int) -> tuple[str, Rule]:
        name, rule = entries(number)
        for argument in range(_UID_ARGUMENTS.get(name, 0)):
            rule = ByArgument(argument, {_ROOT_OR_UNCHANGED: rule}, _OTHER_USER)
        return name, rule

    return entry_for if is_root else entries
