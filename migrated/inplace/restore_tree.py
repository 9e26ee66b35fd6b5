"""Coming home in place for a whole family: all deputies are the processes again, or all stay deputies.

The steps are those of Refill, taken by everybody before anybody takes the next one.  Children that have ended away and
were not waited for end here once their parent can see it.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections import Counter
from collections.abc import Mapping
from functools import partial

from migrated.core.errors import ProcessGone, RefillFailed
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Hollow
from migrated.deputy.remote_calls import order
from migrated.deputy.stops import Stop, follow_stop
from migrated.inplace.address_space_diff import sharing_reasons
from migrated.inplace.restore_process import Refill
from migrated.inplace.sessions import changed_places, parent_reasons, place_reasons, take_place
from migrated.probe.maps import read_stat
from migrated.probe.status import state_of
from migrated.ptrace.process_state import Kin
from migrated.ptrace.tracee import Tracee
from omprotocol.timeouts import scaled

_EXIT_TIMEOUT_S = scaled(10.0)
_POLL_S = 0.001


class FamilyRefill:
    """One homecoming; `refills` by PID, the process itself first."""

    def __init__(
        self,
        refills: dict[int, Refill],
        ended: Mapping[int, tuple[Hollow, int]],
        kin: Mapping[int, Kin],
        ancestors: Mapping[int, int],
        stops: Mapping[int, Stop],
    ) -> None:
        """`ended`: PID -> deputy and wait status of each member that has ended and is still a zombie away; `kin`: of
        all bodies; `ancestors`: for each who was born away, the original whose descriptors its deputy has; `stops`:
        of those that live.
        """
        self._ancestors = ancestors
        self._kin = kin
        self._stops = stops
        self._regrouped: list[int] = []
        self._refills = refills
        self._ended = dict(ended)
        self._root = next(iter(refills))

    def plan(self) -> list[str]:
        """Why it is not possible, for people; empty when it is.  Changes nothing.  Raises ProcessGone."""
        reasons = []
        for pid, refill in self._refills.items():
            of_whom = "" if pid == self._root else f"child process {pid}: "
            reasons += [of_whom + reason for reason in refill.plan()]
        self._regrouped = changed_places(self._kin, [*self._refills, *self._ending()])
        reasons += parent_reasons(self._kin, self._refills, self._ended)
        reasons += [reason for pid in self._regrouped for reason in place_reasons(pid, self._kin[pid])]
        makes = Counter(entry for refill in self._refills.values() for entry in refill.makes())
        if any(count > 1 for count in makes.values()):
            reasons.append("some of them may share a descriptor for events that was made while away")
        return reasons + sharing_reasons([refill.layouts() for refill in self._refills.values()])

    def _ending(self) -> list[int]:
        """Deputies that are still to follow their bodies."""
        return [pid for pid in self._ended if pid in self._kin and state_of(pid) not in "ZX"]

    @property
    def other_programs(self) -> set[int]:
        """Those who have begun one, from `plan` on."""
        return {pid for pid, refill in self._refills.items() if refill.is_other_program}

    def begin(self) -> None:
        """As Refill.begin, for all."""
        for refill in self._refills.values():
            refill.begin()

    @property
    def held(self) -> dict[int, Tracee]:
        """Their main threads by PID, from `begin` on."""
        return {pid: refill.held for pid, refill in self._refills.items()}

    def write_pages(self, pid: int, address: int, data: bytes) -> None:
        """Memory of one of them.  Raises RefillFailed."""
        if pid not in self._refills:
            raise RefillFailed(self._root, f"process {pid} is none of its family")
        self._refills[pid].write_pages(address, data)

    def put(self, fd: int, holders: Mapping[int, list[int]]) -> None:
        """Put our descriptor `fd` at the descriptors of each of `holders`, and of those who have inherited them."""
        for pid, refill in self._refills.items():
            if numbers := holders.get(self._ancestors.get(pid, pid)):
                refill.put(fd, numbers)

    def take_foreground(self, pid: int, number: int, group: int) -> None:
        """As Refill.take_foreground, for the session's leader `pid`."""
        if pid in self._refills:
            self._refills[pid].take_foreground(number, group)

    def finish(self) -> None:
        """As Refill.finish, for all."""
        for refill in self._refills.values():
            refill.restore()
        self._take_places()
        if self._ended:
            for pid, (hollow, status) in self._ended.items():
                _end(pid, hollow, status)
            for refill in self._refills.values():
                refill.forget_ended_children()
        for refill in self._refills.values():
            refill.complete()
        held = self.held
        try:
            for pid, refill in self._refills.items():
                follow_stop(refill.threads, held.get(self._kin[pid].parent), self._stops[pid])
        except OSError as error:
            raise RefillFailed(self._root, str(error)) from error
        for refill in self._refills.values():
            refill.take_locks()
        # Nobody runs while anything can fail: their bodies would go on then.
        for refill in self._refills.values():
            with contextlib.suppress(ProcessGone):  # it was killed, and others cannot be deputies again
                refill.end_deputy()
        for refill in self._refills.values():
            refill.let_go()

    def _take_places(self) -> None:
        """Also those who are about to end: they are waited for by their group, and others may be in it."""
        for pid in self._regrouped:
            try:
                if pid in self._refills:
                    take_place(self._refills[pid].held, self._kin[pid])
                else:
                    order(pid, self._ended[pid][0], partial(take_place, body=self._kin[pid]))
            except OSError as error:
                raise RefillFailed(pid, str(error)) from error

    def abort(self) -> None:
        """As Refill.abort, for all."""
        for refill in self._refills.values():
            refill.abort()


def _end(pid: int, hollow: Hollow, status: int) -> None:
    """Have a deputy end with the wait status of its body, and wait until its parent could see it."""
    with contextlib.suppress(ProcessGone, ProcessLookupError):
        if read_stat(pid)[0] in "ZX":
            return
        os.kill(pid, signal.SIGCONT)  # its body may have been killed while it was stopped
        channel = DeputyChannel.open(pid, hollow)
        try:
            if os.WIFEXITED(status):
                channel.exit(os.WEXITSTATUS(status))
            else:
                channel.die(os.WTERMSIG(status) or signal.SIGKILL)
        finally:
            channel.close()
        deadline = time.monotonic() + _EXIT_TIMEOUT_S
        while read_stat(pid)[0] not in "ZX":
            if time.monotonic() > deadline:
                raise RefillFailed(pid, "it does not end")
            time.sleep(_POLL_S)
