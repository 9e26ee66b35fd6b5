"""Remembers the restrictions of ptrace/sandboxes.py that a local guest has put on itself.  No move may lift them."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from migrated.core.reasons.staying import Why
from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.maps import read_status
from migrated.probe.relatives import orphans_among
from omprotocol.reason import NO_REASON, Reason

_LANDLOCK_CREATE_RULESET, _LANDLOCK_RESTRICT_SELF = 444, 446
_BY_PRCTL_OPTION: Final = {59: Why.USER_DISPATCH, 65: Why.MDWE}


def begins_sandbox(call: InterceptedCall) -> bool:
    """Whether this is the first call of a process that confines itself.  A ruleset cannot be restored in place."""
    return call.number == _LANDLOCK_CREATE_RULESET or (
        call.number == Call.PRCTL and call.integer(0) in _BY_PRCTL_OPTION
    )


class EnteredSandboxes:
    """The processes of one local guest that have confined themselves after a precaution has failed."""

    def __init__(self) -> None:
        self._reasons: dict[int, Reason] = {}

    def note(self, call: InterceptedCall) -> None:
        """Examine a call that is about to run.  Raises ProcessGone."""
        why = _BY_PRCTL_OPTION.get(call.integer(0)) if call.number == Call.PRCTL else None
        if why := Why.LANDLOCK if call.number == _LANDLOCK_RESTRICT_SELF else why:
            self._reasons[int(read_status(call.tid)["Tgid"])] = why()

    def reason(self, tree_pids: Collection[int], body: int) -> Reason:
        """Why the tree must stay in its jail; empty if it need not.  An orphan may have inherited a restriction."""
        if self._reasons and not orphans_among(tree_pids, body):
            self._reasons = {pid: why for pid, why in self._reasons.items() if pid in tree_pids}
        return next(iter(self._reasons.values()), NO_REASON)
