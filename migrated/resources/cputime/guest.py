"""CPU time as a guest's node sees to it: the accounts of those who arrive, and what they have used when they go."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from migrated.core.cpu_time import Account, Times, Used
from migrated.probe.timed_waits import own_number
from migrated.ptrace.tracee import Tracee
from migrated.resources.cputime.account import write_account
from migrated.resources.cputime.counters import accounts_for, used_by


class GuestCpuTime:
    """For the guest whose PID at home is `pid`, and its family.  `body` is always its PID on this machine."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._given: dict[int, Account] = {}

    def arrives(
        self, body: int, used: Mapping[int, Used], held: Mapping[int, Sequence[Tracee]], *, may_hook: bool
    ) -> None:
        """Give the family, `held` by PID on this machine, its accounts (see `write_account`).  Raises OSError."""
        self._given = accounts_for(body, used)
        for pid, tracees in held.items():
            if (number := own_number(f"/proc/{pid}")) in self._given and tracees[0].is_64_bit:
                write_account(tracees[0], number, self._given[number], may_hook=may_hook)

    def used(self, body: int) -> dict[int, Used]:
        """By the family, which stands still; nothing when home does not have CPU time carried."""
        return used_by(body, self._given) if self._given else {}

    def at_end(self, user_s: float, system_s: float) -> Times:
        """What the guest has used in all, with its children, when wait4(2) here has told so much."""
        return Times(round(user_s * 1e9), round(system_s * 1e9)) + self._given.get(self._pid, Account()).total
