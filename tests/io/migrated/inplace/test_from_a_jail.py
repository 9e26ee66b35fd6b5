"""The snapshot of a body in a PID namespace has the IDs of that namespace."""

import subprocess
import sys
from pathlib import Path

import pytest

from migrated.inplace.snapshot import BodySnapshot
from tests.support.paths import TESTS

pytestmark = pytest.mark.root

PROGRAM = TESTS / "support/deputy_program.py"


def test_a_snapshot_has_the_ids_of_the_jails_pid_namespace() -> None:
    command = ["unshare", "--pid", "--fork", "--kill-child", sys.executable, "-S", str(PROGRAM), "0", "alone"]
    jail = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    try:
        assert jail.stdin is not None
        assert jail.stdout is not None
        assert jail.stdout.readline() == b"1\n"
        jail.stdin.write(b"start_threads(1) or started[0].native_id\n")
        jail.stdin.flush()
        native = int(jail.stdout.readline())
        (body,) = Path(f"/proc/{jail.pid}/task/{jail.pid}/children").read_text().split()
        snapshot = BodySnapshot(int(body))
        state = snapshot.state
        snapshot.release(kill=False)
        assert (state.pid, [thread.tid for thread in state.threads]) == (1, [1, native])
        jail.stdin.write(b"1 + 1\n")
        jail.stdin.flush()
        assert jail.stdout.readline() == b"2\n"
    finally:
        jail.kill()
        jail.communicate(timeout=20)
