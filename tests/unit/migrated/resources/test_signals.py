"""Which signals of a body its original may send."""

from __future__ import annotations

import errno
import signal
import subprocess
from typing import cast

import pytest

from migrated.deputy.create import Deputy
from migrated.resources.signals.home_side import HomeSignals, may_signal
from migrated.resources.signals.messages import SignalAnswered, SignalSent
from migrated.wire.messages import Message

ROOT, USER, OTHER = (0, 0, 0), (1000, 1000, 1000), (1001, 1001, 1001)


@pytest.mark.parametrize(
    ("sender", "original", "target", "allowed"),
    [
        (USER, USER, OTHER, True),  # left to the kernel, which refuses it
        (ROOT, ROOT, OTHER, True),
        (ROOT, USER, OTHER, True),  # whatever it says: its original is the user's
        (USER, ROOT, USER, True),
        (USER, ROOT, ROOT, False),
        (USER, ROOT, OTHER, False),
        (USER, ROOT, (0, 0, 1000), True),
        ((1000, 1001), ROOT, OTHER, True),
        (USER, ROOT, (), True),  # gone, as the kernel will say
    ],
)
def test_a_body_that_has_given_up_rights_has_no_more_by_its_original(
    sender: tuple[int, ...], original: tuple[int, ...], target: tuple[int, ...], *, allowed: bool
) -> None:
    assert may_signal(sender, original, target) is allowed


@pytest.mark.parametrize("sign", [1, -1], ids=["process", "group"])
def test_a_process_is_not_taken_for_a_child_that_was_born_away_and_has_ended(sign: int) -> None:
    answers: list[Message] = []
    with subprocess.Popen(["sleep", "60"], process_group=0) as somebody:
        deputies = {1: cast(Deputy, object())}
        signals = HomeSignals(lambda: deputies, range(somebody.pid, somebody.pid + 10))
        signals.handle(SignalSent(1, 1, (0, 0), sign * somebody.pid, signal.SIGTERM), answers.append)
        assert answers == [SignalAnswered(1, errno.ESRCH)]
        assert somebody.poll() is None
        somebody.kill()
