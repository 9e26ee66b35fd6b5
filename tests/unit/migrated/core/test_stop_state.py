"""A deputy stands still when somebody stops it, or when its body does, and no longer than that."""

from __future__ import annotations

import signal

from migrated.core.stop_state import Halt


def test_it_follows_its_body() -> None:
    halt = Halt()
    assert halt.body(stopped=True)
    assert halt.seen(stopped=False) == signal.SIGTSTP  # told to stop, and not there
    assert halt.seen(stopped=True) == 0
    assert not halt.body(stopped=False)
    assert halt.seen(stopped=True) == signal.SIGCONT
    assert halt.seen(stopped=False) == 0


def test_its_body_follows_it() -> None:
    halt = Halt()
    assert halt.seen(stopped=True) == signal.SIGSTOP
    assert not halt.body(stopped=True)
    assert halt.seen(stopped=True) == 0
    halt.goes_on()
    assert halt.seen(stopped=False) == 0
    assert halt.body(stopped=True)


def test_one_that_was_stopped_at_home_does_not_go_on_with_its_body() -> None:
    halt = Halt()
    assert halt.seen(stopped=True) == signal.SIGSTOP
    assert not halt.body(stopped=False)
    assert halt.seen(stopped=True) == 0


def test_it_goes_on_with_a_body_that_has_followed_it() -> None:
    halt = Halt()
    assert halt.seen(stopped=True) == signal.SIGSTOP
    assert not halt.body(stopped=True)
    assert not halt.body(stopped=False)
    assert halt.seen(stopped=True) == signal.SIGCONT
