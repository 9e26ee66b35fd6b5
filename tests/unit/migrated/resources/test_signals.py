"""Which of a body's signals its deputy may send."""

import errno
import signal
import subprocess
from unittest.mock import Mock

import pytest

from migrated.resources.signals.home_side import HomeSignals, may_signal
from migrated.resources.signals.messages import SendSignal, SignalResult
from migrated.wire.messages import Message

ROOT, USER, OTHER = (0, 0, 0), (1000, 1000, 1000), (1001, 1001, 1001)


@pytest.mark.parametrize(
    ("sender", "original", "target", "allowed"),
    [
        (USER, USER, OTHER, True),  # left to the kernel, which refuses it
        (ROOT, ROOT, OTHER, True),
        (ROOT, USER, OTHER, True),  # the kernel checks the deputy's IDs, whatever the body claims
        (USER, ROOT, USER, True),
        (USER, ROOT, ROOT, False),
        (USER, ROOT, OTHER, False),
        (USER, ROOT, (0, 0, 1000), True),
        ((1000, 1001), ROOT, OTHER, True),
        (USER, ROOT, (), True),  # the target is gone, which the kernel reports
    ],
)
def test_a_body_does_not_regain_dropped_privileges_through_its_deputy(
    sender: tuple[int, ...], original: tuple[int, ...], target: tuple[int, ...], *, allowed: bool
) -> None:
    assert may_signal(sender, original, target) is allowed


@pytest.mark.parametrize("sign", [1, -1], ids=["process", "group"])
def test_a_signal_for_an_ended_remote_child_does_not_hit_a_process_at_home(sign: int) -> None:
    answers: list[Message] = []
    with subprocess.Popen(["sleep", "60"], process_group=0) as bystander:
        home = Mock(deputies={1: object()}, remote_pids=range(bystander.pid, bystander.pid + 10))
        session = Mock(link=Mock(post=answers.append))
        HomeSignals(home).handle(SendSignal(1, 1, (0, 0), sign * bystander.pid, signal.SIGTERM), session)
        assert answers == [SignalResult(1, errno.ESRCH)]
        assert bystander.poll() is None
        bystander.kill()
