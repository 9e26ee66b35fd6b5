"""The corpus notices a wrong result and a fault in the logs, and blames openMosix only for its own."""

import pytest

from tests.corpus.results import compare
from tests.corpus.runs import Run
from tests.corpus.trial import faults_in


def built(digest: str, status: int | None = 0) -> Run:
    return Run(status, {"hello.deb": digest} if digest else {}, 1.0, 1.0)


@pytest.mark.parametrize(
    ("moved", "unmoved", "failure"),
    [
        (built("a"), "a", ""),
        (built("b"), "ab", ""),
        (built("b"), "aa", "DIFFERS: hello.deb"),
        (built(""), "aa", "DIFFERS: hello.deb"),
        (built("c"), "abb", "DIFFERS: hello.deb"),
        (built("a", 2), "aa", "DIFFERS: exit status 2"),
        (built("d"), "abc", "the unmoved run is not reproducible"),
        (built("a", None), "a", "HUNG: the deadline passed"),
    ],
)
def test_a_difference_counts_once_two_unmoved_runs_agree(moved: Run, unmoved: str, failure: str) -> None:
    runs = map(built, unmoved)
    assert compare(moved, next(runs), runs.__next__)[0] == failure
    assert next(runs, None) is None


def test_failed_recalls_errors_losses_and_tracebacks_are_faults() -> None:
    faults = [
        "omdiscd-home[7]: WARNING home.recall_failed pid=4",
        "omdiscd-guest[8]: ERROR guest.files_lost pid=4",
        "process.lost pid=4",
        "control.handler_failed verb=away",
    ]
    others = ["  Traceback (most recent call last):", "move.failed pid=4 cause=ended", "process.recalled pid=4"]
    assert faults_in("\n".join(faults + others)) == faults
