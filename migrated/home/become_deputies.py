"""The last step of leaving home: the body runs, and the frozen originals become its deputies."""

from migrated.core.commit_states import State
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Deputy, make_deputies
from migrated.deputy.pending_signals import PendingFilter
from migrated.home.recovery.first_point import check_first_point, take_first_point
from migrated.home.state import HomeState
from migrated.home.stopped_tasks import after_deputies_made
from migrated.memory.sharing import inherited_runs
from migrated.ptrace.freezer import Freezer
from migrated.wire.fault_points import fault_point_blocking


def become_deputies(home: HomeState, freezer: Freezer) -> None:
    """Turn the originals in `freezer` into deputies.  They can never resume afterwards, even if this fails.

    They are first saved as a recovery point.
    """
    session = home.sessions[-1]
    take_first_point(home, session, freezer)
    record_deputies(home, make_originals_deputies(home, freezer))
    check_first_point(home)


def make_originals_deputies(home: HomeState, freezer: Freezer | None) -> dict[int, Deputy]:
    """Turn the frozen processes into deputies.  Blocks, and may run in any thread."""
    home.lock.effect()  # or crash recovery would thaw them

    def fault(step: str) -> None:
        fault_point_blocking(home.spec.run_dir, f"home-deputy-{step}")

    originals = home.originals
    if originals.inherited:  # it may have written to some since the move began
        originals.inherited = inherited_runs(home.pid)
    return make_deputies([home.pid, *originals.descendants.members], freezer, fault=fault, kept=originals.inherited)


def record_deputies(home: HomeState, deputies: dict[int, Deputy]) -> None:
    """The second half."""
    home.originals.deputy = deputies[home.pid]
    home.originals.descendants.set_deputies(deputies)


def begin_serving(home: HomeState) -> None:
    """With the deputies in place: journal AWAY, and send input to the body.  A Supervisor can then run."""
    assert home.originals.deputy is not None
    queued = zip(home.originals.deputy.pending, home.originals.deputy.pending_codes, strict=True)
    home.originals.pending = PendingFilter(home.description.signals_in_image, queued)
    after_deputies_made(home)
    home.record.freezer, home.record.waits = None, []
    home.record.deputy = home.originals.deputy.to_json()
    home.record.moves += 1
    home.settle(State.AWAY)
    home.originals.channel = DeputyChannel.open_first(home.originals.deputy.pid, home.originals.deputy)
    home.resume()
