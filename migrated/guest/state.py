"""The state of a guest shim.  Implements `Guest` of the resource interface; see there for its members."""

from __future__ import annotations

import contextlib
from collections.abc import Collection

from migrated.core.recall import Cause
from migrated.guest.recalls import GuestRecalls
from migrated.jail.guest_records import GuestSpec
from migrated.jail.jail import Jail
from migrated.linux.procfs import innermost_id
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.status import state_of
from migrated.registry.table import RESOURCES
from migrated.relay.guest_table import GuestRelays
from migrated.relay.messages import Data
from migrated.resources.interface.guest_side import Departure
from migrated.wire.link import Link
from migrated.wire.messages import Message


class GuestState:
    """The state of this shim's guest, shared by all steps of a move."""

    def __init__(self, spec: GuestSpec, link: Link) -> None:
        self.spec = spec
        self.link = link
        self.relays = GuestRelays()
        self.started_jail: Jail | None = None
        self.body = 0
        self.affinities: dict[int, list[int]] = {}
        """By thread id at home: the processors that were asked for before it came, or since then at home."""
        self.home_revision = 0
        self.recalls = GuestRecalls(link.post)
        self.kinds = [resource.guest(self) for resource in RESOURCES]

    @property
    def jail(self) -> Jail:
        assert self.started_jail is not None
        return self.started_jail

    def pids(self) -> list[int]:
        """The tree by PIDs on this machine, the root first."""
        return [self.body, *(pid for pid in self.jail.pids() if pid != self.body)]

    def pids_by_name(self) -> dict[int, int]:
        """The living processes of the tree: PID at home -> PID on this machine."""
        found = {}
        for pid in self.jail.pids():
            with contextlib.suppress(OSError):  # it has ended
                if state_of(pid) not in "ZX":
                    found[innermost_id(pid)] = pid
        return found

    def post_output(self, message: Message) -> None:
        if isinstance(message, Data):
            self.relays.report_peeked_reads()
        self.link.post(message)

    def recall(self, listener: int, call: InterceptedCall, cause: Cause, name: str = "") -> None:
        self.recalls.hold(listener, call, cause, name)

    def drain_output(self) -> None:
        """Post all that the stopped or ended body has written."""
        for kind in self.kinds:
            kind.drain()
        self.relays.drain_output()

    def is_unsettled(self, pids: Collection[int]) -> bool:
        """Whether a slightly later moment would be better for a move."""
        return any(kind.is_unsettled(pids) for kind in self.kinds)

    async def detach(self, departure: Departure) -> None:
        """Send all output of the frozen tree, and put its unread input into the answer."""
        for kind in self.kinds:
            await kind.quiesce(departure)
        self.drain_output()
        for kind in self.kinds:
            kind.detach(departure)
        departure.answer.unread = self.relays.take_unread(departure.pids)

    def reattach(self) -> None:
        """Undo a complete or partial `detach`, because the body stays."""
        self.relays.give_back()
        for kind in self.kinds:
            kind.cancel()
