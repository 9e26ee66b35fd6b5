"""What the doctor says about strangers."""

import pytest

from migrated.core.same_people import SamePeople
from omdiscd.doctor.people import check_people

OWN = [(1000, "ann"), (1001, "bob"), (1002, "cid")]
THEIRS = [(1000, "ann"), (1001, "eve")]


@pytest.mark.parametrize(
    ("declared", "users", "state", "text"),
    [
        (False, 3, "ok", "users of this node are strangers there"),
        (True, 1, "ok", "are declared to be the same people there"),
        (True, 3, "ok", "strangers there: bob (uid 1001 is eve there), cid (it lists no account with uid 1002);"),
        (("bob",), 1, "ok", "strangers there: ann (not in its [accounts] same_people);"),
        (None, 3, "failed", "upgrade it"),
    ],
)
def test_the_cause_of_a_denial_is_named(declared: SamePeople | None, users: int, state: str, text: str) -> None:
    finding = check_people(2, declared, OWN[:users], THEIRS)
    assert finding.state == state
    assert text in finding.text
