"""The commit of a move to a host: home journals its decision, and has the new body started.

It does not matter how the body was made, only that it waits for Go (bodies/).  If the host does not confirm that it
runs, the commit is in doubt.  Home then closes the epoch, so that the new body can have no more effects, and goes back
to the previous copy only if it has had none.  See docs/dev/commit-protocol.md.
"""

from migrated.core.commit_states import State
from migrated.core.lease import certain_after_s
from migrated.home.dispatch import HomeDispatcher
from migrated.home.outcome_query import ask_outcome
from migrated.home.reconnect import survive_outages
from migrated.home.remote_session import close_session
from migrated.home.state import HomeState, HostSession
from migrated.linux.clock import now
from migrated.wire.link import LinkLost
from migrated.wire.messages import Go, Running
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

RUNNING_TIMEOUT_S = scaled(10.0)


class ProcessLost(MosixError):
    """The copy ran, was cut off and cannot be resumed; the original was ended with SIGKILL."""

    def __init__(self, pid: int, node: int) -> None:
        super().__init__("process-lost", f"Process {pid} was lost: node {node} ran it and was cut off.", 255)


def decide(home: HomeState, session: HostSession, state: State) -> None:
    """Commit to the new body at `session`, which has had no effect yet.  See `begin_epoch`."""
    home.lock.forget_effects()
    begin_epoch(home, session, state)


def begin_epoch(home: HomeState, session: HostSession, state: State) -> None:
    """Journal that the body lives at `session`.  Raises JournalUnwritable, OSError.

    `state` is COMMITTED for a process that leaves home, otherwise AWAY.
    """
    home.lease.answered(now())
    home.record.epoch += 1
    home.record.node, home.record.address = session.destination.node, session.destination.address
    home.record.migration_id = session.migration_id
    if home.state is state:
        home.journal.write(home.record)
    else:
        home.step(state)


async def send_go(home: HomeState, session: HostSession) -> None:
    """After `decide`: tell the host to start the body.  From here on the lease decides when the guest is lost."""
    survive_outages(home, session)
    await session.link.send(Go(home.record.epoch, home.spec.lease_s, home.spec.grace_s))


async def until_running(home: HomeState, session: HostSession, dispatcher: HomeDispatcher) -> None:
    """Wait until the host reports that the body runs.  Raises MosixError, TimeoutError.

    An effect at home also proves that the body has run.  A timeout is then no error, and nor is the loss of the host
    while the job has a recovery point: the move is completed, so that the job can be recovered.
    """
    try:
        await dispatcher.answer(Running, min(RUNNING_TIMEOUT_S, certain_after_s(home.spec.lease_s)))
    except (TimeoutError, LinkLost) as failure:
        if not home.lock.had_effect or (isinstance(failure, LinkLost) and home.points.point is None):
            raise
    home.points.confirm()


async def revoke(home: HomeState, session: HostSession) -> bool:
    """Resolve an in-doubt commit by closing its epoch.  Returns whether the previous copy may run again.

    If so, the new body has had no effect at home, and is certain not to run any more.
    """
    close_session(home, session)
    if home.lock.had_effect:
        return False
    await ask_outcome(home, session)
    return True
