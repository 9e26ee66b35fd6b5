"""What the `cantmove` file and the commands show of processes that are at home.  A move makes a survey of its own."""

from collections.abc import Iterable
from functools import partial

from migrated.core.reasons.staying import Why
from migrated.memory.check import quick_page_table_reasons
from migrated.probe.shared_readings import SharedReadings
from migrated.survey.check import survey
from omprotocol.errors import MosixError
from omprotocol.reason import Reason


def reasons_at_home(pid: int) -> list[Reason]:
    """Why the process cannot move; empty if it can.  Blocks.  Raises ProcessGone and OSError."""
    found = survey(pid, for_move=True)
    return found.reasons or quick_page_table_reasons(found)


def reasons_of_each(pids: Iterable[int]) -> dict[int, list[Reason]]:
    """The same by PID.  A process that has ended has none."""
    shared, reasons = SharedReadings(), {}
    for pid in pids:
        try:
            reasons[pid] = shared.run(partial(reasons_at_home, pid))
        except MosixError:
            reasons[pid] = []
        except OSError:
            reasons[pid] = [Why.SYSTEM()]  # not even root may inspect it
    return reasons
