"""A job sees each announced change, although further events at home keep invalidating the same files."""

# ruff: noqa: F811 - the fixtures are imported

import shutil

import pytest

from tests.e2e.conftest import PROGRAMS, PYTHON
from tests.e2e.placement.test_placed_jobs import USER, home, lab  # noqa: F401
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
LAUNCHERS = {"placed": ["-2"], "moved": ["sh", "-c", 'migrate $$ 2; exec "$@"', "sh"]}
TOUCHES, RENAMES = "os.utime(fd)", "os.rename('file', 'old'), os.rename('old', 'file')"


def wrong_answers(home, program, turns, noise, how, file="-"):
    """They are followed by where the job was at the end."""
    folder = home.run(["mktemp", "-d"], user=USER).stdout.strip()
    shutil.copy(PROGRAMS / program, home.path_of("/tmp"))
    job = "mosrun", "-l", *LAUNCHERS[how], PYTHON, f"/tmp/{program}", file
    return home.run(["nomig", PYTHON, f"/tmp/{program}", str(turns), noise, *job], user=USER, directory=folder).stdout


@pytest.mark.parametrize(
    ("how", "file", "noise"),
    [
        ("moved", "held", TOUCHES),
        slow("placed", "held", TOUCHES),
        *(slow(how, "held", noise) for how in LAUNCHERS for noise in (RENAMES, "0")),
        *(slow(how, "closed", noise) for how in LAUNCHERS for noise in (TOUCHES, "0")),
    ],
)
def test_contents_and_attributes_are_never_old(home, how, file, noise):
    assert wrong_answers(home, "changing_file.py", 500, noise, how, file) == "away\n"


@pytest.mark.slow
@pytest.mark.parametrize("how", LAUNCHERS)
@pytest.mark.parametrize("noise", ["0", "os.utime(name, follow_symlinks=False)", "os.mkdir('z'), os.rmdir('z')"])
def test_names_are_never_old(home, how, noise):
    assert wrong_answers(home, "changing_names.py", 1000, noise, how) == "away\n"
