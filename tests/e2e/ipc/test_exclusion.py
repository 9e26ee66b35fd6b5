"""A name or an object that excludes other processes at home does so for a job that takes it while away."""

from __future__ import annotations

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
IN_USE = "[Errno 98] Address already in use"


def test_a_bound_address_stays_taken_until_it_is_closed(home: Node) -> None:
    with (
        start(home, PYTHON, "/tmp/evaluator.py", user="om") as job,
        start(home, PYTHON, "/tmp/evaluator.py", user="om") as rival,
    ):
        for made, address, refusal in (
            ("socket.AF_UNIX", "\0lock", "does not listen at it yet"),
            ("socket.AF_UNIX, socket.SOCK_DGRAM", "\0lock", "unix datagram socket"),
        ):
            migrate(home, job, 2)
            taken = ask(job, f"s = socket.socket({made}); s.bind({address!r}); [s.getsockname()]")
            take = f"socket.socket({made}).bind(*{taken})"
            assert ask(rival, take) == IN_USE
            assert refusal in home.run(["migrate", str(job.pid), "2"], check=False).stderr
            ask(job, "s.close()")
            assert ask(rival, take) == "None"
