"""Checks that a captured tree can serve as a recovery point, so that a job is called recoverable only if it is."""

import contextlib
import logging
import os
from collections.abc import Iterable

from migrated.core.reasons.losing import WhyLost
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.refusals import listed
from migrated.deputy.file_locks import read_file_locks
from migrated.home.dispatch import GuestFailed
from migrated.home.migrate_back import rehearse_return
from migrated.home.recovery.page_log import NO_ROOM
from migrated.home.state import HomeState, HostSession
from migrated.inplace.point_contents import lacking_in, lacking_mapping
from migrated.linux.cached_stat import stat_cached
from migrated.probe.maps import read_mappings
from migrated.ptrace.process_state import BodyState
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.home import Session
from migrated.resources.interface.return_side import Return
from migrated.wire.messages import Captured
from omprotocol.errors import MosixError
from omprotocol.reason import Reason

_log = logging.getLogger(__name__)


class NoPoint(MosixError):
    """A tree gets no recovery point now, or cannot be recovered from the one that it has."""

    def __init__(self, reason: Reason) -> None:
        super().__init__("no-point", f"It cannot be recovered: {reason}.", 255)
        self.reason = reason


def reason_of(error: Exception) -> Reason:
    """Why there is no point after `error`.  Logs an unexpected one, which must not end the shim and the job."""
    if not isinstance(error, MosixError | OSError):
        _log.error("point.broken", exc_info=error)
    if isinstance(error, NoPoint):
        return error.reason
    if isinstance(error, NotInPlace):
        return WhyLost.POINT_NOT_RESTORABLE(why=listed(error.causes))
    if isinstance(error, GuestFailed) and error.causes and error.causes[0].code == WhyLost.POINT_LACKS.code:
        return error.causes[0]
    if isinstance(error, OSError) and error.errno in NO_ROOM:
        return WhyLost.POINT_NO_ROOM()
    return WhyLost.POINT_FAILED(why=str(error).rstrip(".") or "it took too long")


def check_mappings(pids: Iterable[int]) -> None:
    """Raise NoPoint if an original or a deputy shares memory at home, as a semaphore.  Cheap: the tree may run."""
    if what := next(filter(None, (lacking_mapping(one, None) for pid in pids for one in read_mappings(pid))), ""):
        raise NoPoint(WhyLost.POINT_LACKS(what=what))


def check_contents(home: HomeState, session: HostSession, states: list[BodyState]) -> None:
    """Raise NoPoint if the stopped tree has something whose state at home a recovery could not set back."""
    lacking = [lacking_in(states)]
    if _may_hold_lock(home, session, states):
        lacking.append("file lock")
    paths = [path for state in states for path in (state.cwd, *(file.link for file in state.files))]
    if session.undo is not None and session.undo.leads_to_cluster_files(paths):
        lacking.append("files below /mfs")
    if what := next(filter(None, lacking), ""):
        raise NoPoint(WhyLost.POINT_LACKS(what=what))


def _may_hold_lock(home: HomeState, session: HostSession, states: list[BodyState]) -> bool:
    if (server := session.file_server_pid) is None:
        return False
    if not session.is_standing:
        return any(lock.fd != home.lock.fd for lock in read_file_locks(server))  # its server has inherited that one
    used = {one.inode for state in states for one in state.files}
    used |= {one.inode for state in states for one in state.mappings}
    for lock in read_file_locks(server):  # those of all jobs on the host
        with contextlib.suppress(FileNotFoundError):  # released meanwhile
            if stat_cached(f"/proc/{server}/fd/{lock.fd}").st_ino in used:
                return True
    return False


def as_return(session: Session, captured: Captured, states: list[BodyState]) -> Return:
    """A point as a return.  It has no file server, since the files that one has open are no longer the point's."""
    return Return(Session(session.node, session.link), captured, states)


def check_restore(home: HomeState, back: Return) -> None:
    """Raise NotInPlace, or another MosixError or OSError, unless the restore can be planned now."""
    threads = (thread.tid for state in back.states if state.pid not in home.deputies for thread in state.threads)
    threads = (tid for tid in threads if tid not in home.pids)
    with home.ids_away.released():
        if taken := [tid for tid in threads if os.path.exists(f"/proc/{tid}")]:
            raise NotInPlace(home.pid, [WhyNotBack.THREAD_ID_TAKEN(tid=taken[0])])
        rehearse_return(home, back)
