"""docs/differences.md names exactly the cases that tests/e2e/test_differences.py has."""

import re

from tests.e2e.test_differences import CASES
from tests.support.paths import CHECKOUT


def test_every_case_has_its_row():
    named = re.findall(r"\| `([a-z-]+)` \|$", (CHECKOUT / "docs/differences.md").read_text(), re.MULTILINE)
    assert sorted(named) == sorted(CASES)
