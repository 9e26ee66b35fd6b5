"""docs/differences.md names a test in each row, and exactly the cases that test_differences.py has."""

import re

from tests.e2e.acceptance.test_differences import CASES
from tests.support.paths import CHECKOUT


def test_every_row_has_its_test_and_every_case_its_row():
    cells = re.findall(r"\| ([^|]+) \|$", (CHECKOUT / "docs/differences.md").read_text(), re.MULTILINE)
    files = {f"`{path.name}`" for path in (CHECKOUT / "tests").rglob("*.py")}
    assert sorted(cell for cell in cells if cell not in {"test", *files}) == sorted(f"`{name}`" for name in CASES)
