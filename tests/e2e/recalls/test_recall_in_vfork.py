"""A child of vfork or posix_spawn that needs home before its execve gets there, and the program sees no difference."""

import contextlib

import pytest

from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.e2e.recalls.test_recall import why_it_came
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.mark.parametrize("case", ["file_actions", "failure", slow("threads"), "unnoticed", slow("credentials")])
def test_the_result_is_that_at_home(home, case):
    user = "root" if case == "credentials" else "om"
    with contextlib.closing(start(home, PYTHON, "/tmp/vforks.py", user=user)) as unmoved:
        expected = ask(unmoved, case)
    assert expected
    with contextlib.closing(start(home, PYTHON, "/tmp/vforks.py", user=user)) as process:
        migrate(home, process, 2)
        assert ask(process, case) == expected, home.path_of(f"/tmp/stderr-{user}").read_text() + home.log()
        assert "because it was about to use /sys" in why_it_came(home, process)


@pytest.mark.parametrize(
    ("case", "action"),
    [
        ("new_root", "change its root directory"),
        ("new_pipe", "call pipe2 between vfork and execve"),
        ("shared_descriptors", "share more than memory with a child of vfork"),
    ],
)
def test_it_comes_home_before_a_change_that_could_not_be_repeated(home, case, action):
    with contextlib.closing(start(home, PYTHON, "/tmp/vforks.py", user="root")) as process:
        migrate(home, process, 2)
        assert ask(process, case) == "0"
        assert f"because it was about to {action}" in why_it_came(home, process)
