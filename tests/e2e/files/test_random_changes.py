"""A job sees each announced change of a file, although further events at home keep invalidating that file."""

# ruff: noqa: F811 - the fixtures are imported

import pytest

from tests.e2e.conftest import PROGRAMS, PYTHON
from tests.e2e.placement.test_placed_jobs import USER, home, lab  # noqa: F401
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
LAUNCHERS = {"placed": ["-2"], "moved": ["sh", "-c", 'migrate $$ 2; exec "$@"', "sh"]}
TOUCHES, RENAMES = "os.utime(fd)", "os.rename('file', 'old'), os.rename('old', 'file')"


@pytest.mark.parametrize(
    ("how", "file", "noise"),
    [
        ("moved", "held", TOUCHES),
        slow("placed", "held", TOUCHES),
        *(slow(how, "held", noise) for how in LAUNCHERS for noise in (RENAMES, "0")),
        *(slow(how, "closed", noise) for how in LAUNCHERS for noise in (TOUCHES, "0")),
    ],
)
def test_no_answer_is_old(home, how, file, noise):
    folder = home.run(["mktemp", "-d"], user=USER).stdout.strip()
    home.path_of(program := f"{folder}/program.py").write_bytes((PROGRAMS / "changing_file.py").read_bytes())
    job = "mosrun", "-l", *LAUNCHERS[how], PYTHON, program, file
    assert home.run(["nomig", PYTHON, program, "500", noise, *job], user=USER, directory=folder).stdout == "away\n"
