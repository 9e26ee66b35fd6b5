"""After a recall, the balancer leaves the same user's other runs of the program at home."""

import contextlib

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
OTHER_RUN = "a run of the same program was brought home"


def test_other_runs_stay_although_the_recalled_one_has_ended(home: Node) -> None:
    for name in ("ring.py", "other.py"):
        home.run(["cp", "/tmp/recalled.py", f"/tmp/{name}"])
    with contextlib.ExitStack() as stack:

        def run(script: str, user: str | None = "om") -> NodeProcess:
            return stack.enter_context(contextlib.closing(start(home, PYTHON, script, user=user)))

        def explained(process: NodeProcess) -> str:
            return home.run(["mosctl", "explain", str(process.pid)]).stdout.splitlines()[0]

        first = run("/tmp/ring.py")
        migrate(home, first, 2)
        assert ask(first, "print(ring(), flush=True) or os._exit(0)") == "True"
        second = run("/tmp/ring.py")
        assert OTHER_RUN in explained(second)
        assert "io_uring" in explained(second)
        assert OTHER_RUN not in explained(run("/tmp/other.py"))
        assert OTHER_RUN not in explained(run("/tmp/ring.py", user=None))
        migrate(home, second, 2)
