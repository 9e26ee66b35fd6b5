"""When a placed job comes home so that its children can spread."""

from migrated.placer.worker_watch import WorkerWatch
from migrated.wire.messages import UsageReport


def recalls(*reports: dict[int, float]) -> list[bool]:
    watch = WorkerWatch()
    members = ({pid: (cpu_s, 0) for pid, cpu_s in report.items()} for report in reports)
    return [watch.asks_for_recall(UsageReport(0.0, 0, members=one)) for one in members]


def test_several_busy_children_in_two_reports_cause_one_recall() -> None:
    assert recalls(*({pid: 0.1, pid + 1: 0.3} for pid in (130, 140, 150))) == [False, True, False]


def test_children_that_wait_or_are_busy_in_turn_cause_none() -> None:
    assert not any(recalls({130: 0.5, 131: 1.0}, {130: 0.5, 131: 3.0}, {130: 0.5, 131: 5.0}, {130: 0.5, 132: 1.0}))
