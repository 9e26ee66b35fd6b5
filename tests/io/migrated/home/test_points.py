"""What home keeps of a recovery point, and how the traffic on the link bears on it."""

import errno
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from migrated.core.recovery.terms import RecoveryTerms
from migrated.home.recovery.ledger import PointLedger
from migrated.home.recovery.page_log import PageLog
from migrated.home.recovery.saved_point import SavedPoint
from migrated.mfs.server.undo.control import UndoControl
from migrated.mfs.server.undo.fence import SOLE_JOB
from migrated.probe.fds import Descriptor
from migrated.relay.home_end import HomeRelay
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Data, Taken
from migrated.resources.signals.messages import SendSignal
from migrated.wire.messages import BodyAsleep, BodyEnded, Finish, Message, Orphaned, Signal, WatchSleep

INPUT, OUTPUT, SHARED = range(3)


def test_a_point_is_a_prefix_of_the_log_in_which_later_pages_win(tmp_path: Path) -> None:
    log = PageLog(tmp_path, 1 << 20)
    log.write(7, [(0, 2), (8, 2)], memoryview(b"aabb"))
    first = log.cut({})
    log.write_pages(7, 0, b"c")
    second = log.cut({7: [(1, 1)]})
    log.close()
    assert list(first.read()) == [(7, 0, b"aa"), (7, 8, b"bb")]
    assert list(second.read()) == [(7, 0, b"aa"), (7, 0, b"c")]
    assert not list(tmp_path.iterdir())
    first.close()
    second.close()


def test_a_log_is_encrypted_and_damage_is_noticed(tmp_path: Path) -> None:
    log, page = PageLog(tmp_path, 1 << 20), b"a password, 16 B" * 256
    log.write_pages(7, 0, page)
    log.write_pages(7, 4096, page)
    (file,) = (path for path in Path("/proc/self/fd").iterdir() if path.resolve().parent == tmp_path)
    stored, point = file.read_bytes(), log.cut({})
    assert len({stored[at : at + 16] for at in range(0, len(stored), 16)} - {page[:16]}) == 512
    assert list(point.read()) == [(7, 0, page), (7, 4096, page)]
    file.write_bytes(stored[:-1] + bytes([stored[-1] ^ 1]))
    with pytest.raises(OSError, match="damaged"):
        list(point.read())
    point.close()
    log.close()


def test_a_log_does_not_grow_beyond_its_bound(tmp_path: Path) -> None:
    log = PageLog(tmp_path, 4)
    log.write_pages(7, 0, b"aaa")
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        log.write_pages(7, 8, b"bb")
    log.close()


class Job:
    """A ledger with a valid point, and what has passed it in each direction."""

    def __init__(self, undo: UndoControl) -> None:
        relays = HomeRelays()
        for number, access in ((INPUT, os.O_RDONLY), (OUTPUT, os.O_WRONLY), (SHARED, os.O_RDONLY)):
            descriptor = Descriptor(number, "pipe", "", 0, 0, 0, access, 0, 0)
            relays.relays.append(HomeRelay(number, descriptor, -1, is_shared=number == SHARED))
        self.link, self.delivered = Mock(), list[Message]()
        self.ledger = PointLedger(RecoveryTerms(), relays)
        self.ledger.arrive(self.link, undo, SOLE_JOB, 0, SavedPoint(Mock(), Mock()))
        self.ledger.confirm()

    def says(self, *messages: Message) -> None:
        for message in messages:
            if not self.ledger.intercepts(message, self.delivered.append):
                self.delivered.append(message)


@pytest.fixture
def job(tmp_path: Path) -> Iterator[Job]:
    undo = UndoControl(tmp_path, None)
    yield Job(undo)
    undo.close()


@pytest.mark.parametrize(
    ("last", "code"),
    [
        (BodyAsleep(), "void-output"),
        (BodyEnded("exit", 0, {}), "void-effect"),
        (SendSignal(1, 7, (0, 0), 8, signal.SIGTERM), "void-effect"),
        (Data(OUTPUT, bytes(200_000)), "void-output"),
    ],
    ids=["asleep", "ended", "unknown", "too much"],
)
def test_held_output_precedes_what_voids_the_point(job: Job, last: Message, code: str) -> None:
    output, flow = Data(OUTPUT, b"held"), Taken(INPUT, 1)
    job.says(output, flow)
    assert (job.delivered, job.ledger.why_none) == ([flow], "")
    job.link.post.assert_called_once_with(WatchSleep(pytest.approx(10.0, abs=5.0)))
    job.says(last)
    assert (job.delivered, job.ledger.why_none.code) == ([flow, output, last], code)


@pytest.mark.parametrize(
    ("message", "code"),
    [
        (Data(INPUT, b"logged"), ""),
        (Signal(signal.SIGUSR1, b""), ""),
        (Data(INPUT, bytes(17 << 20)), "void-input"),
        (Data(SHARED, b"taken from others"), "void-input"),
        (Signal(signal.SIGSTOP, b""), "void-stop"),
        (Orphaned(), "void-effect"),
        (Finish(), ""),
    ],
    ids=["input", "signal", "too much", "shared", "stop", "unknown", "failed recall"],
)
def test_what_home_sends_is_logged_or_voids_the_point(job: Job, message: Message, code: str) -> None:
    job.link.on_post(message)
    assert job.ledger.why_none.code == code


def test_a_recovery_drops_all_that_the_body_has_said_since_the_point(job: Job) -> None:
    job.says(Data(OUTPUT, b"held"))
    with job.ledger.sealed():
        job.says(BodyEnded("exit", 0, {}))
        job.ledger.take()
    job.says(Data(OUTPUT, b"late"))
    assert job.delivered == []


def test_a_point_that_is_voided_during_the_rollback_is_not_handed_over(job: Job) -> None:
    with job.ledger.sealed():
        job.link.on_post(Signal(signal.SIGCONT, b""))
        job.says(BodyEnded("exit", 0, {}))
        assert job.ledger.take() is None
    assert (job.delivered, job.ledger.why_none.code) == ([], "void-stop")


def test_a_recovery_that_does_not_begin_loses_no_message(job: Job) -> None:
    said = [Data(OUTPUT, b"held"), BodyEnded("exit", 0, {})]
    with job.ledger.sealed():
        job.says(*said)
        assert job.delivered == []
    assert job.delivered == said


def test_a_message_that_the_captured_state_lacks_spoils_the_new_point(job: Job) -> None:
    with job.ledger.taking() as pending:
        job.says(Data(OUTPUT, b"before"))
        job.ledger.note_captured()
        assert not pending.why_spoiled
        job.says(Data(OUTPUT, b"after"))
        assert pending.why_spoiled
