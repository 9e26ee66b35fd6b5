"""Reasons stay readable, however many there are."""

from __future__ import annotations

from migrated.core.refusals import advice, listed


def test_few_are_all_shown_and_many_are_counted() -> None:
    assert listed(["a", "b"]) == "a, b"
    assert listed([str(number) for number in range(1000)]) == "0, 1, 2, 3, and 996 more"


def test_openmosix_keywords_become_sentences() -> None:
    assert listed(["rt_sched", "its child process 7: direct_io", "seccomp filter"]) == (
        "it has a real-time scheduling policy, its child process 7: it has a device open, seccomp filter"
    )


def test_advice_names_the_process_that_has_the_reason() -> None:
    assert advice(5, "its child process 7: rt_sched").endswith("chrt --other --pid 0 7.")
    assert advice(5, "zombie") == ""
