"""Which POSIX timers a guest may create if home's kernel cannot choose their ids."""

from migrated.ptrace.posix_timers import SKIPPED_IDS_MAX
from migrated.resources.timers.kind import TimerCounts


def test_only_a_process_that_was_forked_away_may_create_as_many_as_a_restore_skips() -> None:
    counts = TimerCounts({10})
    assert not counts.admits(10)
    assert all(counts.admits(11) and counts.admits(100 + number) for number in range(SKIPPED_IDS_MAX))
    assert not counts.admits(11)
