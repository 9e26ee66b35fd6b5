"""The commit protocol's state table at home: which copy may run in each state, and how to recover from a fault.

Home alone decides.  COMMITTED is the decision that the copy on the host runs.  Every step before it is undone by
thawing the original; after it the guest owns the process until the epoch is closed.
Source: docs/dev/commit-protocol.md (presumed abort, one participant).  Pure.
"""

from enum import StrEnum

from omprotocol.errors import MosixError


class State(StrEnum):
    """The state of a process in the commit protocol."""

    LOCAL = "local"
    OFFERED = "offered"
    FROZEN = "frozen"
    READY = "ready"
    COMMITTED = "committed"
    AWAY = "away"
    RETURNING = "returning"
    ONWARD = "onward"
    HOME = "home"
    DEAD = "dead"


class Runner(StrEnum):
    """Which copy of a process may execute.  At most one ever does."""

    ORIGINAL = "original"
    GUEST = "guest"
    NOBODY = "nobody"


class Recovery(StrEnum):
    """What home does with a journal record whose shim has died."""

    FORGET = "forget"
    THAW = "thaw the original"
    ASK_GUEST = "wait for the copy's end, then thaw when it had no effect, else report death"
    REPORT_DEATH = "report death by SIGKILL"
    REPORT_END = "report the end that is written down"


FINAL = frozenset({State.HOME, State.DEAD})
"""The states in which the work of a shim ends."""

_TABLE: dict[State, frozenset[State]] = {
    State.LOCAL: frozenset({State.OFFERED, State.DEAD}),
    State.OFFERED: frozenset({State.FROZEN, State.LOCAL, State.DEAD}),
    State.FROZEN: frozenset({State.READY, State.LOCAL, State.DEAD}),
    State.READY: frozenset({State.COMMITTED, State.LOCAL, State.DEAD}),
    State.COMMITTED: frozenset({State.AWAY, State.LOCAL, State.DEAD}),
    # A placed job begins in AWAY, and takes the step to AWAY when it gets the usual deputy.
    State.AWAY: frozenset({State.AWAY, State.RETURNING, State.ONWARD, State.DEAD}),
    State.RETURNING: frozenset({State.AWAY, State.HOME, State.DEAD}),
    State.ONWARD: frozenset({State.AWAY, State.DEAD}),
    # The last steps of a restore in place can fail.  The original has not run then, and becomes a deputy again.
    State.HOME: frozenset({State.AWAY}),
    State.DEAD: frozenset(),
}

_RUNNER: dict[State, Runner] = {
    State.LOCAL: Runner.ORIGINAL,
    State.OFFERED: Runner.ORIGINAL,
    State.FROZEN: Runner.NOBODY,
    State.READY: Runner.NOBODY,
    State.COMMITTED: Runner.GUEST,
    State.AWAY: Runner.GUEST,
    State.RETURNING: Runner.NOBODY,
    State.ONWARD: Runner.NOBODY,
    State.HOME: Runner.ORIGINAL,
    State.DEAD: Runner.NOBODY,
}

_RECOVERY: dict[State, Recovery] = {
    State.LOCAL: Recovery.FORGET,
    State.OFFERED: Recovery.THAW,
    State.FROZEN: Recovery.THAW,
    State.READY: Recovery.THAW,
    State.COMMITTED: Recovery.ASK_GUEST,
    State.AWAY: Recovery.REPORT_DEATH,
    State.RETURNING: Recovery.REPORT_DEATH,
    State.ONWARD: Recovery.REPORT_DEATH,
    State.HOME: Recovery.FORGET,
    State.DEAD: Recovery.REPORT_END,
}


class IllegalStep(MosixError):
    """A state transition that the protocol does not allow.  Always a bug, never a network fault."""

    def __init__(self, now: State, wanted: State) -> None:
        super().__init__("illegal-step", f"The commit protocol has no step from {now} to {wanted}.")


def advance(now: State, wanted: State) -> State:
    """Check a state transition: return `wanted` if it may follow `now`, else raise IllegalStep."""
    if wanted not in _TABLE[now]:
        raise IllegalStep(now, wanted)
    return wanted


def runner(state: State) -> Runner:
    """Which copy may execute in `state`."""
    return _RUNNER[state]


def fallback(state: State) -> State:
    """The state to which a failed step returns: LOCAL before the commit, AWAY after it.

    COMMITTED falls back to LOCAL only when the copy certainly does not run and had no effect (`Recovery.ASK_GUEST`).
    """
    if state in (State.OFFERED, State.FROZEN, State.READY):
        return State.LOCAL
    if state in (State.RETURNING, State.ONWARD):
        return State.AWAY
    return state


def recovery(state: State) -> Recovery:
    """What to do with a journal record in `state` whose shim has died."""
    return _RECOVERY[state]
