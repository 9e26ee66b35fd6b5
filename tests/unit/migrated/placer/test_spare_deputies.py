"""How many jobs get the usual deputy early."""

from migrated.placer.spare_deputies import SpareDeputies


def test_a_few_jobs_get_one_at_once_and_a_build_gets_one_every_few_seconds() -> None:
    spare = SpareDeputies()
    assert [spare.take(100.0) for _ in range(5)] == [True, True, True, True, False]
    assert sum(spare.take(100.0 + tenth / 10) for tenth in range(1, 301)) == 10
    assert all(spare.take(200.0) for _ in range(4))


def test_no_job_gets_one_while_starts_keep_coming() -> None:
    spare = SpareDeputies()
    spare.note_start(100.0)
    assert not spare.take(100.25)
    assert spare.take(100.5)
