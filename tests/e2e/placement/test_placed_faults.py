"""A few cases of the fault matrix for placed processes, and a few rows of the conformance suite's way "placed"."""

from collections.abc import Iterator

import pytest

from tests.conformance.conversation import install
from tests.conformance.placed import run_placed
from tests.conformance.protocol import AWAY, RECALLED
from tests.conformance.rows import Row, all_rows, build
from tests.e2e import placed_faults
from tests.e2e.placed_faults import HOME, KILLED, PlacedCase
from tests.support.placed_lab import PlacedLab, placed_lab
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

ROWS = {
    "signals/realtime": AWAY,
    "threads/own_state": AWAY,
    "files/shared_offset": AWAY,
    "order/told_of_writes": AWAY,
    "usage/children": AWAY,
    "screens/script": RECALLED,
    "locks/record_lock": AWAY,
    "memory/shared_anonymous": RECALLED,
}
CASES = [
    ("before-exec", "stop placer", HOME),
    slow("before-exec", "kill file server", HOME),
    ("placer-ready", "kill placer", HOME),
    ("placed-go", "kill standing shim", HOME),
    ("home-undone", "kill placer", KILLED),
    slow("guest-captured", "kill host daemon", HOME),
    slow("before-exec", "stop catcher", HOME),
]


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[PlacedLab]:
    with placed_lab(f"{run_label}-placed-faults") as made:
        yield made


@pytest.fixture(scope="module")
def rows(lab: PlacedLab, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Row]:
    built, groups = tmp_path_factory.mktemp("conformance"), {title.partition("/")[0] for title in ROWS}
    build(built, groups=groups)
    install(lab.home, built)
    return {row.title: row for row in all_rows(built, groups)}


@pytest.mark.parametrize("title", ROWS)
def test_the_row_passes_when_it_is_placed(lab: PlacedLab, rows: dict[str, Row], title: str) -> None:
    verdict = run_placed(lab, rows[title])
    assert (verdict.result, verdict.place) == ("pass", ROWS[title]), verdict.text


@pytest.mark.parametrize(("step", "fault", "end"), CASES)
def test_the_program_runs_at_most_once(lab: PlacedLab, step: str, fault: str, end: str) -> None:
    assert placed_faults.run(lab, PlacedCase(step, fault)).end == end
