"""The successor: a deputy that takes the place of a root's deputy which SIGKILL has ended.

That signal does not end the root's children.  Those that were forked on the host are recalled as orphans, and need a
deputy from which theirs can be forked.  The successor was the proxy child, or the witness of a placed job.  A SIGKILL
for the whole process group ends that too, and then the children.
"""

import contextlib
import logging
import os
import signal

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.deputy.create import Deputy, make_deputies
from migrated.deputy.inject_fd import inject_descriptor_at
from migrated.deputy.remote_calls import run_in_deputy
from migrated.home.state import HomeState
from migrated.linux.syscalls import PR_SET_PDEATHSIG
from migrated.ptrace.short_transfers import stopped_transparently
from migrated.ptrace.tracee import Tracee
from omprotocol import linux_calls
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


def promote_witness(home: HomeState, pid: int) -> None:
    """Make the witness `pid` the successor, unless it was killed too.  Its parent must be stopped at its exit.

    It shares the root's descriptors.  Blocks for some milliseconds.
    """
    try:
        with stopped_transparently(pid) as witness:
            witness.prepare()
            witness.call(Call.PRCTL, PR_SET_PDEATHSIG, 0)
            witness.put_back()
        adopt_successor(home, make_deputies([pid], None)[pid])
    except (OSError, MosixError) as error:
        _log_failure(home, error)
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    else:
        home.originals.is_root_killed = True


def promote_proxy_child(home: HomeState) -> bool:
    """Make the proxy child the successor, with the root's relayed descriptors.  Returns whether that has worked."""
    if (successor := home.remote_children.succeed_root()) is None:
        return False

    def give_descriptors(tracee: Tracee) -> None:
        for relay in home.relays.relays:
            if relay.fd >= 0 and (numbers := relay.numbers.get(home.pid)):
                inject_descriptor_at(tracee, successor.pid, successor, relay.fd, dict.fromkeys(numbers, 0))

    try:
        adopt_successor(home, successor)
        run_in_deputy(successor.pid, successor, give_descriptors)
    except (OSError, MosixError) as error:
        _log_failure(home, error)
        return False
    home.remote_children.ensure_proxy()
    return True


def adopt_successor(home: HomeState, successor: Deputy) -> None:
    """It lives until `home.originals.successor` is closed.  Raises ProcessLookupError."""
    pidfd = linux_calls.pidfd_open(successor.pid)
    home.originals.deputy = successor
    home.originals.successor.callback(os.close, pidfd)
    home.originals.successor.callback(_kill, pidfd)


def _log_failure(home: HomeState, error: Exception) -> None:
    """The root's children end with it.  That is right if the signal was for the whole group."""
    level = logging.DEBUG if isinstance(error, ProcessGone | ProcessLookupError) else logging.WARNING
    _log.log(level, "home.no_successor", extra={"pid": home.pid, "why": str(error)})


def _kill(pidfd: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        linux_calls.pidfd_send_signal(pidfd, signal.SIGKILL)
