"""When a placed job comes home for the sake of its children."""

from migrated.core.recall import Cause
from migrated.placer.children_watch import ChildrenWatch
from migrated.wire.messages import UsageReport


def causes(*reports: dict[int, float]) -> list[Cause | None]:
    watch = ChildrenWatch(range(128, 256))
    members = ({pid: (cpu_s, 0) for pid, cpu_s in report.items()} for report in reports)
    return [watch.cause_of_recall(UsageReport(0.0, 0, members=one)) for one in members]


def test_several_busy_children_in_two_reports_cause_one_recall() -> None:
    builds = [{pid: 0.1, pid + 1: 0.3} for pid in (130, 140, 150)]
    assert causes(*builds) == [None, Cause.WORKERS, None]


def test_children_that_wait_or_are_busy_in_turn_cause_none() -> None:
    assert not any(causes({130: 0.5, 131: 1.0}, {130: 0.5, 131: 3.0}, {130: 0.5, 131: 5.0}, {130: 0.5, 132: 1.0}))


def test_a_child_beyond_the_range_causes_a_recall() -> None:
    assert causes({255: 0.0}, {256: 0.0}) == [None, Cause.MANY_CHILDREN]
