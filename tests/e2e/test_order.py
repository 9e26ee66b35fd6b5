"""What a process did before it told another is visible to that one."""

from __future__ import annotations

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.mark.parametrize(
    ("deed", "channel"),
    [
        ("flock", "socket"),
        ("OFD lock", "signal"),
        ("lockf for reading", "socket"),
        ("close inherited", "file"),
        ("write program", "socket"),
        ("listen", "file"),
        ("bind", "signal"),
    ],
)
def test_home_is_told_only_after_the_deed(home: Node, deed: str, channel: str) -> None:
    assert home.run([PYTHON, "/tmp/teller.py", deed, channel], user="om").stdout == "0\n"
