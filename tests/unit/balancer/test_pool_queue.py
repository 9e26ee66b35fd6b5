"""How long the tasks in a pool's queue are expected to last."""

from balancer.pool_queue import PoolQueue, QueuedTasks, QueueReading


def estimates(*readings: tuple[int, int, float]) -> list[QueuedTasks | None]:
    queue = PoolQueue(QueueReading(*readings[0]))
    return [queue.estimate(QueueReading(*one)) for one in readings[1:]]


def test_the_rest_is_taken_at_the_same_rate() -> None:
    found = estimates((1000, 1400, 0.0), (1000, 1400, 1.0), (800, 1400, 2.0))
    assert found == [None, QueuedTasks(8.0, True)]


def test_the_last_tasks_are_expected_to_take_as_long_again() -> None:
    found = estimates((400, 800, 0.0), (0, 800, 2.0), (0, 800, 32.0))
    assert found == [QueuedTasks(0.0, True), QueuedTasks(30.0, True)]


def test_a_pool_that_gets_further_tasks_may_get_more() -> None:
    assert estimates((1000, 1000, 0.0), (1000, 3000, 4.0)) == [QueuedTasks(2.0, False)]


def test_the_first_tasks_may_come_after_the_first_reading() -> None:
    found = estimates((100, 500, 0.0), (1000, 1400, 0.25), (800, 1400, 2.25))
    assert found == [None, QueuedTasks(8.0, True)]


def test_a_pool_that_is_first_seen_late_may_have_had_earlier_tasks() -> None:
    assert estimates((1000, 1400, 5.0), (800, 1400, 7.0)) == [QueuedTasks(8.0, False)]
