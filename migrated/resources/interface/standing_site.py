"""How a resource kind serves the placed jobs of a standing jail."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from migrated.jail.standing.standing_jail import StandingJail
from migrated.relay.threaded_syscalls import CallThreads
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.wire.messages import Prepare


@dataclass(frozen=True)
class StandingSite:
    """A jail that is built.  `shared`: the sections of `PlacerSide.describe_jail`.  All its jobs share `threads`."""

    jail: StandingJail
    shared: Prepare
    threads: CallThreads = field(default_factory=CallThreads)

    def close(self) -> None:
        """The jail is gone."""
        self.threads.close()


JobSides = Callable[[Guest, Arrival], Sequence[GuestSide]]
"""Creates sides for a job that is not forked yet.  They must make its relays, since `before_body` is not called."""
PlacedSetUp = Callable[[StandingSite], JobSides]
"""Called once for each jail, in a thread, so it may wait for home.  It may raise OSError and ValueError."""


def per_job(*sides: type[GuestSide]) -> PlacedSetUp:
    """For a kind whose sides share nothing between the jobs of a jail."""
    return lambda _: lambda guest, arrival: [side(guest, arrival) for side in sides]
