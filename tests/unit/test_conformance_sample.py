"""The sample for slow machines keeps up with the table."""

from collections import Counter

from tests.conformance.rows import ORDER
from tests.conformance.sample import PARTIES


def test_it_has_two_rows_of_every_group_that_moves() -> None:
    titles = {title for party in PARTIES for title in party}
    assert Counter(title.partition("/")[0] for title in titles) == dict.fromkeys(set(ORDER) - {"ipc"}, 2)
