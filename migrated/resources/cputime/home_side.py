"""CPU time in the home shim: sends the usage out, writes the accounts on return, and credits the ancestors.

`time` runs in a process that has never moved, such as a shell or make.  These ancestors therefore get an account too,
which stops each for a moment.  Only single-threaded ancestors of the same user and session are changed, if they have no
seccomp filter and no tracer.  Init never is.
"""

import contextlib
import itertools
import logging
from collections.abc import Collection, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.deputy.process_lock import ProcessLock
from migrated.inplace.restore_tree import TreeRestore
from migrated.probe.maps import read_status
from migrated.probe.status import children, read_facts
from migrated.ptrace.short_transfers import stopped_transparently
from migrated.resources.cputime.account import read_account, write_account
from migrated.resources.cputime.counters import accounts_for, heads, tree_usage
from migrated.resources.cputime.messages import TotalTime, UsedTime
from migrated.resources.cputime.times import NO_TIME, Account, CpuUsage, Times
from migrated.resources.interface.home import Home
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.messages import BodyEnded, Prepare
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
MIN_CREDIT_NS: Final = 100_000_000
_LOCK_TIMEOUT_S: Final = scaled(1.0)
"""The wait for an ancestor's process lock, which the shims of its other children hold for a millisecond each."""


class HomeCpuTime(HomeSide):
    """Does nothing unless the setting `carry_cpu_time` is on.  Its hooks block for some milliseconds."""

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._pid = home.pid
        self._away_dir = home.work_dir.parent
        self._is_carried = home.carries_cpu_time
        self._credited = NO_TIME

    def describe(self, prepare: Prepare, move: Move) -> None:
        if move.dumped is not None:
            prepare.add(move.dumped.section(UsedTime))
            return
        used = tree_usage(self._pid, {}) if self._is_carried else {}
        self._credited = accounts_for(self._pid, used).get(self._pid, Account()).total  # credited at earlier returns
        prepare.add(UsedTime(used))

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        return contextlib.nullcontext(_Returning(self, back))

    def write_accounts(self, used: Mapping[int, CpuUsage], restore: TreeRestore) -> None:
        """Write the totals `used` into the deputies being restored.  A process that has called exec is hooked again."""
        accounts: dict[int, Account] = {}
        for head in heads(restore.held) if self._is_carried else ():
            accounts |= accounts_for(head, used)
        for pid in accounts.keys() & restore.held.keys():
            write_account(restore.held[pid], pid, accounts[pid], may_hook=pid in restore.other_programs)
        self._credit_ancestors(accounts.get(self._pid, Account()).total)

    @contextlib.contextmanager
    def ending(self, ended: BodyEnded | None) -> Iterator[None]:
        yield
        if ended is not None and self._is_carried and (counted := tree_usage(self._pid, {}).get(self._pid)) is not None:
            self._credit_ancestors(ended.section(TotalTime).used - counted.own - counted.children)

    def _credit_ancestors(self, uncounted: Times) -> None:
        if is_worth_credit(more := uncounted - self._credited):
            self._credited += more
            self._credit_lineage(more)

    def _credit_lineage(self, more: Times) -> None:
        for child, parent in itertools.pairwise(_lineage(self._pid)):
            try:
                self._credit(parent, child, more)
            except (MosixError, OSError) as error:
                _log.info("cpu_time.ancestor_not_told", extra={"pid": self._pid, "ancestor": parent, "why": str(error)})

    def _credit(self, pid: int, child: int, more: Times) -> None:
        lock = ProcessLock.take(self._away_dir / str(pid), pid, _LOCK_TIMEOUT_S)
        try:
            if _may_be_hooked(pid):
                with stopped_transparently(pid) as tracee:
                    if child in (present := children(pid)):
                        account = (read_account(pid, pid) or Account()).settled(present)
                        write_account(tracee, pid, account.credited(child, more), may_hook=True)
        finally:
            lock.release()


class _Returning(ReturnSide):
    def __init__(self, side: HomeCpuTime, back: Return) -> None:
        super().__init__(side.home, back)
        self._side = side

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        self._side.write_accounts(self.back.captured.section(UsedTime).used, restore)


def is_worth_credit(more: Times) -> bool:
    """Whether this much CPU time is worth stopping an ancestor."""
    return more.user_ns + more.system_ns >= MIN_CREDIT_NS


def _lineage(pid: int) -> Iterator[int]:
    """The process and its ancestors, as far as they have the same user and session."""
    with contextlib.suppress(ProcessGone):
        first = facts = read_facts(pid)
        while facts.pid > 1 and (facts.uids, facts.sid) == (first.uids, first.sid):
            yield facts.pid
            facts = read_facts(facts.ppid)


def _may_be_hooked(pid: int) -> bool:
    status = read_status(pid)
    is_plain = (status["Threads"], status["TracerPid"], status.get("Seccomp", "0")) == ("1", "0", "0")
    return is_plain and status["State"][0] in "RS"
