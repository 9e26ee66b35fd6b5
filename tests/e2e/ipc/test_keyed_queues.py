"""A System V queue with a key that nobody has used yet, as pv makes one, stays at home and keeps no process there."""

from __future__ import annotations

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def test_its_maker_moves_and_comes_home_to_use_it(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as maker:
        queue = ask(maker, "queue = libc.msgget(0x51554555, 0o1600); queue")
        try:
            migrate(home, maker, 2)
            assert ask(maker, "libc.msgsnd(queue, struct.pack('q', 1) + b'hello', 5, 0)") == "0"
            rows = [line.split() for line in home.run(["cat", "/proc/sysvipc/msg"]).stdout.splitlines()]
            assert [row[3:6] for row in rows if row[1] == queue] == [["5", "1", str(maker.pid)]]
        finally:
            home.run(["ipcrm", "-q", queue])
