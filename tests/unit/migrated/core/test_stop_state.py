"""A deputy and its body stop and continue together."""

import signal

from migrated.core.stop_state import StopState, is_superseded


def test_the_deputy_stops_with_its_body() -> None:
    halt = StopState()
    assert halt.body(stopped=True)
    assert halt.seen(stopped=False) == signal.SIGTSTP  # the deputy was sent a stop, but still runs
    assert halt.seen(stopped=True) == 0
    assert not halt.body(stopped=False)
    assert halt.seen(stopped=True) == signal.SIGCONT
    assert halt.seen(stopped=False) == 0


def test_the_body_stops_with_its_deputy() -> None:
    halt = StopState()
    assert halt.seen(stopped=True) == signal.SIGSTOP
    assert not halt.body(stopped=True)
    assert halt.seen(stopped=True) == 0
    halt.continued()
    assert halt.seen(stopped=False) == 0
    assert halt.body(stopped=True)


def test_a_deputy_stopped_at_home_does_not_continue_with_its_body() -> None:
    halt = StopState()
    assert halt.seen(stopped=True) == signal.SIGSTOP
    assert not halt.body(stopped=False)
    assert halt.seen(stopped=True) == 0


def test_the_deputy_continues_with_a_body_that_stopped_after_it() -> None:
    halt = StopState()
    assert halt.seen(stopped=True) == signal.SIGSTOP
    assert not halt.body(stopped=True)
    assert not halt.body(stopped=False)
    assert halt.seen(stopped=True) == signal.SIGCONT


def test_an_older_signal_does_not_undo_a_newer_one() -> None:
    stop, go, other = signal.SIGTSTP, signal.SIGCONT, signal.SIGUSR1
    superseded = [(old, new) for old in (stop, go, other) for new in (stop, go, other) if is_superseded(old, {new})]
    assert superseded == [(stop, go), (go, stop)]
