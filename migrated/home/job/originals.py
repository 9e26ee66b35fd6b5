"""The processes that a job has left at home: the deputies of its root and its descendants, and their channels."""

import contextlib
from dataclasses import dataclass, field

from migrated.core.page_runs import Run
from migrated.core.stop_state import StopState
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Deputy
from migrated.deputy.exit_delay import allow_exit
from migrated.deputy.pending_signals import PendingFilter
from migrated.home.descendants import Descendants


@dataclass
class JobDeputies:
    """`deputy`, `channel`, `stop_state` and `pending` are those of the root, `pid`."""

    pid: int
    deputy: Deputy | None = None
    channel: DeputyChannel | None = None
    stop_state: StopState = field(default_factory=StopState)
    pending: PendingFilter = field(default_factory=lambda: PendingFilter(()))
    descendants: Descendants = field(default_factory=Descendants)
    inherited: list[Run] = field(default_factory=list)
    """The pages that the root shares with its parent since a fork.  Its deputy keeps them."""
    is_root_killed: bool = False
    """Whether the root's deputy has been killed, while those of descendants live on."""
    successor: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)
    """Closing it ends the deputy that has succeeded that of a killed root; see `migrated.home.successor`."""

    @property
    def deputies(self) -> dict[int, Deputy]:
        """The deputies by PID, the root's first.  That is left out once it has been killed, unless it is the last.

        So are those of the children that were forked on a host, which hold nothing of the job's resources.
        """
        members = self.descendants.members.items()
        others = {pid: one.deputy for pid, one in members if one.deputy is not None and not one.is_forked}
        return (
            others
            if self.deputy is None or (self.is_root_killed and others)
            else {self.deputy.pid: self.deputy} | others
        )

    def allow_exits(self) -> None:
        """Call `allow_exit` for all deputies."""
        for pid in (self.pid, *self.descendants.members):
            allow_exit(pid)

    @property
    def channels(self) -> list[DeputyChannel]:
        """The channels to all deputies."""
        channels = self.channel, *(one.channel for one in self.descendants.members.values())
        return [one for one in channels if one is not None]

    @property
    def stop_states(self) -> dict[int, StopState]:
        """The stop states of the root and its descendants, by PID."""
        return {self.pid: self.stop_state} | {pid: one.stop_state for pid, one in self.descendants.members.items()}
