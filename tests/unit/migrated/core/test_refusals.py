"""Reasons stay readable, however many there are."""

import json
import re

import pytest

from migrated.core.reasons.returning import WhyNotBack
from migrated.core.reasons.staying import Why, is_transient
from migrated.core.refusals import listed, of_child
from migrated.criu.error import failure
from migrated.home.dispatch import GuestFailed
from migrated.wire.messages import Failed
from omprotocol.errors import MosixError


def test_few_are_all_shown_and_many_are_counted() -> None:
    assert listed(["a", "b"]) == "a, b"
    assert listed([str(number) for number in range(1000)]) == "0, 1, 2, 3, and 996 more"


def test_openmosix_keywords_become_sentences() -> None:
    assert listed([Why.REAL_TIME(pid=5), of_child(7, Why.DEVICE()), "seccomp filter"]) == (
        "it has a real-time scheduling policy, its child process 7: it has a device open, seccomp filter"
    )


def test_a_reason_keeps_its_code_details_and_advice_on_its_way_to_another_process() -> None:
    reason = of_child(7, Why.REAL_TIME(pid=7))
    sent = json.loads(json.dumps(MosixError("unmovable", "no").because(reason).to_wire()))
    assert sent["reasons"] == ["its child process 7: rt_sched"]
    (cause,) = MosixError.from_wire(sent).causes
    assert (cause, cause.code, cause.details) == (reason, "real-time", {"pid": 7, "child": 7})
    assert cause.sentence == "its child process 7: it has a real-time scheduling policy"
    assert cause.advice.endswith("chrt --other --pid 0 7.")


def test_codes_are_unique_and_advice_names_only_known_details() -> None:
    codes = [why.code for why in (*Why, *WhyNotBack)]
    assert len(set(codes)) == len(codes)
    for why in Why:
        fields = [set(re.findall(r"{(\w+)", text)) for text in (why.sentence, why.advice)]
        assert fields[1] - fields[0] <= {"pid", "ancestor"}, why


@pytest.mark.parametrize(
    ("line", "transient"), [("Error (sk-unix.c:1): Dangling connection", True), ("Error (x.c:1): No way", False)]
)
def test_criu_s_log_decides_once_whether_a_failure_is_transient(line: str, transient: bool) -> None:
    error = failure("dump process 7", "criu_dump", -1, 0, [line])
    assert is_transient(GuestFailed(Failed.by(error, "other words"))) is transient
