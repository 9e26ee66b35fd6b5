"""A wide node's moves overlap until its link or its processors are the limit."""

import pytest

from balancer.departures import LINK_QUEUE_S
from balancer.events import (
    AskLease,
    Command,
    LeaseAnswered,
    LinkProbed,
    MembersChanged,
    MoveEnded,
    ProcessSample,
    StartMove,
    Tick,
    VectorReceived,
)
from balancer.links import LinkProbe, LinkSpeed
from balancer.node import BalancerCore
from balancer.sent_share import SentShare
from balancer.settings import Settings
from balancer.vector import LoadEntry, stamp

MB, GB, CPUS, HOST = 1e6, 1e9, 16, 2
OLD_S = 4000.0


class CrowdedHome:
    """Has 64 old workers, and one idle host that grants every lease."""

    def __init__(self, bytes_per_s: float, rss_bytes: float) -> None:
        self._core, self._now = BalancerCore(1, Settings(cpus=CPUS), 42, 1), 0.0
        self._rss_bytes, self._here = rss_bytes, set(range(10, 74))
        self.moving: list[int] = []
        self._core.handle(MembersChanged((HOST,)), 0.0)
        for _ in range(3):
            self._core.handle(LinkProbed(HOST, LinkProbe(LinkSpeed(0.0001, bytes_per_s))), 0.0)
        for _ in range(100):
            self._tick()

    def land_all(self, sent_bytes: float) -> None:
        for pid in list(self.moving):
            self.moving.remove(pid)
            self._here.remove(pid)
            self._obey(self._core.handle(MoveEnded(pid, HOST, True, sent_bytes, 1.0, "", 0.3, 1.0), self._now))
        self._tick()

    def _tick(self) -> None:
        self._now += 1
        age_s, entry = OLD_S + self._now, LoadEntry(HOST, stamp(1, int(self._now)), 0, 0, 15000, 64, 999 * GB, 990 * GB)
        self._core.handle(VectorReceived(HOST, ((entry, 0.1),)), self._now)
        times = age_s / 4, age_s * 3 / 4
        samples = tuple(ProcessSample(pid, 1, *times, self._rss_bytes, age_s, program="worker") for pid in self._here)
        self._obey(self._core.handle(Tick(samples, 999 * GB, 64 * self._rss_bytes), self._now))

    def _obey(self, commands: list[Command]) -> None:
        for command in commands:
            if isinstance(command, StartMove):
                self.moving.append(command.pid)
            elif isinstance(command, AskLease):
                granted = LeaseAnswered(command.ask.ask_id, HOST, True, command.ask.load_seen)
                self._obey(self._core.handle(granted, self._now))


@pytest.mark.parametrize(
    ("bytes_per_s", "rss_bytes", "at_once"),
    [
        (1170 * MB, 130 * MB, CPUS),
        (117 * MB, 130 * MB, 2),
        (117 * MB, 50 * MB, 5),
        (1170 * MB, 4 * GB, 1),
        (12 * MB, 30 * MB, 1),
    ],
)
def test_as_many_leave_as_the_link_and_the_processors_allow(bytes_per_s: float, rss_bytes: float, at_once: int) -> None:
    assert len(CrowdedHome(bytes_per_s, rss_bytes).moving) == at_once


def test_more_leave_at_once_when_the_first_have_sent_little() -> None:
    home = CrowdedHome(117 * MB, 130 * MB)
    home.land_all(30 * MB)
    assert len(home.moving) == 1 + LINK_QUEUE_S * 117 // 30


def test_what_siblings_save_holds_neither_for_a_new_host_nor_for_another_program() -> None:
    sent = SentShare()
    sent.learn("pool", 2, 0.9, is_first=True)
    sent.learn("pool", 2, 0.05, is_first=False)
    cases = ("pool", 2), ("pool", 3), ("other", 2), ("", 2)
    assert [sent.of(one, is_first=sent.is_first(one, node)) for one, node in cases] == [0.05, 0.9, 1.0, 1.0]
