"""Prepare the deputies of all processes that a tree has forked on the host, before a restore in place.

A deputy that was made at the fork gets its parent's descriptors, and a missing one is created.  They are then restored
like the other deputies. Until that succeeds the bodies remain the real processes; if it fails, both steps are undone.

A process that has ended on the host may still be needed: as the parent of an orphan, or as the leader that gave a
session or process group its id. A temporary deputy, a *stand-in*, takes its place. When it ends, home's kernel finds
its orphans their new parent.
"""

import contextlib
import os
import signal
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.page_runs import Run
from migrated.core.x86 import Call
from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import run_in_deputy
from migrated.deputy.stops import repeat_sigcont
from migrated.inplace.fork_deputy import (
    ANY_PID,
    empty_again,
    fill_empty_deputy,
    fork_child_deputy,
    kill_child_deputy,
    outlive_parent,
)
from migrated.inplace.reserve_pids import ReservedPids
from migrated.inplace.sessions import has_group, join_group_or_session, parent_reasons, session_reasons
from migrated.probe.status import state_of
from migrated.ptrace.process_state import ProcessRelations
from migrated.ptrace.tracee import Tracee
from omprotocol import linux_calls

_MADV_WIPEONFORK, _MADV_KEEPONFORK = 18, 19


class NewChildren:
    """The deputies created for one restore in place. The caller must finish with `give_up` or `close`."""

    def __init__(self, forked: Mapping[int, Deputy] | None = None) -> None:
        """`forked`: the deputies that were made at the forks, by PID."""
        self._forked = forked or {}
        self.deputies: dict[int, Deputy] = {}
        """The new deputies by PID, parents first, without the stand-ins."""
        self.ancestors: dict[int, int] = {}
        """PID of a new deputy -> PID of the original process whose pipes, sockets and terminals it has inherited."""
        self.groups: dict[int, int] = {}
        self._kin: Mapping[int, ProcessRelations] = {}
        self._all: dict[int, Deputy] = {}
        """The original deputies, the new ones and the stand-ins."""
        self._stand_ins: list[int] = []
        self._parents: dict[int, Deputy] = {}
        self._pidfds: dict[int, int] = {}
        self._reserved = ReservedPids(())

    def create_deputies(
        self,
        pids: Iterable[int],
        kin: Mapping[int, ProcessRelations],
        originals: Mapping[int, Deputy],
        precopied: Mapping[int, Sequence[Run]] | None = None,
    ) -> None:
        """Create the deputies of `pids`, in a few milliseconds each. Raises InPlaceRestoreFailed, ProcessGone.

        `precopied`: by PID, the ranges in which `originals` have pages of their own bodies already.
        """
        self._kin, self._all, wanted = kin, dict(originals), sorted(pids)
        if killed := [pid for pid in wanted if pid not in kin]:
            raise InPlaceRestoreFailed(killed[0], f"process {killed[0]} has ended")
        with (
            contextlib.closing(ReservedPids(set(wanted) - self._forked.keys())) as self._reserved,
            self._not_inherited(precopied if wanted and precopied else {}),
        ):
            # A parent that has begun a session must first fork the children that it has left in the old one.
            for pid in (*sorted(wanted, key=lambda pid: kin[pid].session in kin), *(originals.keys() & kin.keys())):
                try:
                    if pid in originals:
                        self._join_leaderless_group(pid)
                    else:
                        self._deputy_of(pid)
                except (OSError, TimeoutError) as error:
                    raise InPlaceRestoreFailed(pid, str(error)) from error

    @contextlib.contextmanager
    def _not_inherited(self, ranges: Mapping[int, Sequence[Run]]) -> Iterator[None]:
        """A deputy that is forked within the block has zeros in these ranges of its ancestor."""
        try:
            self._advise(ranges, _MADV_WIPEONFORK)
            yield
        finally:
            self._advise(ranges, _MADV_KEEPONFORK)

    def _advise(self, ranges: Mapping[int, Sequence[Run]], advice: int) -> None:
        def advise(runs: Sequence[Run], main: Tracee) -> None:
            for run in runs:
                main.call(Call.MADVISE, *run, advice)

        for pid, deputy in self._all.items():
            try:
                if runs := ranges.get(self.ancestors.get(pid, pid)):
                    run_in_deputy(pid, deputy, partial(advise, runs))
            except OSError as error:
                raise InPlaceRestoreFailed(pid, str(error)) from error

    def send(self, signals: Sequence[int], group: int) -> None:
        """Send the new deputies in process group `group` the `signals` that the group got before they existed."""
        for pid in (pid for pid in self.deputies if self.groups[pid] == group and pid not in self._forked):
            for signo in signals:
                if signo == signal.SIGCONT:
                    repeat_sigcont(pid)
                    continue
                with contextlib.suppress(ProcessLookupError):
                    linux_calls.pidfd_send_signal(self._pidfds[pid], signo)

    def end_stand_ins(self, held: Mapping[int, Tracee]) -> None:
        """End the stand-ins.  `held`: the deputies being restored.  Raises InPlaceRestoreFailed."""
        while self._stand_ins:
            pid = self._stand_ins.pop()
            parent = self._parents[pid]
            try:
                for orphan in (one for one in self.deputies if self._parents[one].pid == pid):
                    outlive_parent(held[orphan])
                kill_child_deputy(parent, self._all[pid], self._pidfds[pid])
                if parent.pid in held:  # it cannot be seized a second time
                    held[parent.pid].reap(pid, os.WNOHANG)
            except (OSError, TimeoutError) as error:
                raise InPlaceRestoreFailed(pid, str(error)) from error
        adopted = [pid for pid in self.deputies if self._parents[pid].pid not in self._kin]
        if reasons := parent_reasons(self._kin, adopted, ()):
            raise InPlaceRestoreFailed(adopted[0], reasons[0])

    def give_up(self) -> None:
        """Kill and reap the new deputies. Their parents must be running as deputies. Blocks briefly."""
        for pid in reversed(self._pidfds):
            kill_child_deputy(self._parents[pid], self._all[pid], self._pidfds[pid])
        for pid in self.deputies.keys() & self._forked.keys():
            empty_again(self._forked[pid])
        self.close()

    def close(self) -> None:
        """Close the pidfds and leave the processes alive. Idempotent."""
        while self._pidfds:
            os.close(self._pidfds.popitem()[1])

    def _deputy_of(self, pid: int) -> Deputy:
        """Create it if it is missing, and before it the deputies on which it depends."""
        if pid in self._all:
            return self._all[pid]
        body = self._kin[pid]
        is_orphan = body.parent not in self._kin
        parent = next(iter(self._all.values())) if is_orphan else self._deputy_of(body.parent)
        if pid in self._forked:
            return self._fill(self._forked[pid], parent)
        if is_orphan or body.session not in (pid, parent.pid, os.getsid(parent.pid)):  # or a subreaper has adopted it
            parent = self._parent_for_orphan(pid, parent)
        if body.session == parent.pid:
            self._begin_session(parent)
        if body.group not in self._kin and not has_group(body.group):
            self._lead(body.group, os.getsid(parent.pid), parent)
        self.groups[pid] = body.group
        if any(one.parent == pid and one.session not in (child, body.session) for child, one in self._kin.items()):
            body = replace(body, group=os.getpgid(parent.pid), session=os.getsid(parent.pid))  # until that child exists
        self._reserved.release(pid)
        self.deputies[pid] = self._fork(parent, pid, body)
        return self.deputies[pid]

    def _fill(self, deputy: Deputy, parent: Deputy) -> Deputy:
        pid = deputy.pid
        self.deputies[pid] = self._all[pid] = deputy
        self._parents[pid], self.groups[pid] = parent, self._kin[pid].group
        self.ancestors[pid] = self.ancestors.get(parent.pid, parent.pid)
        fill_empty_deputy(deputy, parent, self._kin[pid])
        return deputy

    def _join_leaderless_group(self, pid: int) -> None:
        """An original descendant may have joined a group whose leader has ended, and that needs a stand-in."""
        body, deputy = self._kin[pid], self._all[pid]
        if body.parent not in self._kin or body.group in self._kin or state_of(pid) in "ZX":
            return
        if body.group != os.getpgid(pid) and body.session == os.getsid(pid):
            if not has_group(body.group):
                self._lead(body.group, body.session, deputy)
            run_in_deputy(pid, deputy, partial(join_group_or_session, body=body))

    def _parent_for_orphan(self, pid: int, first: Deputy) -> Deputy:
        """A stand-in whose child can be in the session of the orphan `pid`.  `first` forks a missing leader."""
        session = self._kin[pid].session
        if session == pid:
            session = os.getsid(first.pid)
        elif session in self._kin:
            self._begin_session(self._deputy_of(session))
        members = [one for one in (*self._stand_ins, *self._all) if os.getsid(one) == session]
        member = self._all[members[0]] if members else self._lead(session, session, first)
        return (
            member
            if member.pid in self._stand_ins
            else self._stand_in(member, ANY_PID, os.getpgid(member.pid), session)
        )

    def _begin_session(self, leader: Deputy) -> None:
        if os.getsid(leader.pid) != leader.pid:
            if reasons := session_reasons(leader.pid, self._kin[leader.pid]):
                raise InPlaceRestoreFailed(leader.pid, reasons[0])
            self._lead(leader.pid, leader.pid, leader)

    def _lead(self, pid: int, session: int, parent: Deputy) -> Deputy:
        """Create the process group `pid` in `session`, which may be `pid` too.  `parent` forks a missing leader."""
        if (leader := self._all.get(pid)) is None:
            return self._stand_in(parent, pid, pid, session)
        terminal = self._kin[pid].new_terminal if session == pid and pid in self._kin else ""
        body = replace(_relations(pid, session), new_terminal=terminal)
        run_in_deputy(pid, leader, partial(join_group_or_session, body=body))
        return leader

    def _stand_in(self, parent: Deputy, pid: int, group: int, session: int) -> Deputy:
        deputy = self._fork(parent, pid, _relations(group, session))
        self._stand_ins.append(deputy.pid)
        return deputy

    def _fork(self, parent: Deputy, pid: int, body: ProcessRelations) -> Deputy:
        deputy = fork_child_deputy(parent, pid, body)
        self._all[deputy.pid], self._parents[deputy.pid] = deputy, parent
        self._pidfds[deputy.pid] = linux_calls.pidfd_open(deputy.pid)
        self.ancestors[deputy.pid] = self.ancestors.get(parent.pid, parent.pid)
        return deputy


def _relations(group: int, session: int) -> ProcessRelations:
    """Without an exit signal, so that the parent does not notice the end of a stand-in."""
    return ProcessRelations(0, group, session, has_terminal=False, is_stop_told=False, exit_signal=0)
