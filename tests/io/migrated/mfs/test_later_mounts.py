"""A bind mount that is made while a file server runs."""

import contextlib
import subprocess
from pathlib import Path

import pytest

from migrated.mfs.server.mount_watch import MountWatch
from tests.support.mfs_lab import HOME, in_lab

pytestmark = [pytest.mark.root, pytest.mark.fuse]


def test_a_bind_mount_reaches_the_server_but_its_flags_do_not(tmp_path: Path) -> None:
    def mount(*arguments: object) -> None:
        subprocess.run(["mount", *map(str, arguments)], check=True)

    def work() -> None:
        (HOME / "data").mkdir()
        mount("--bind", "--make-shared", HOME, HOME)
        command = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", "echo; cat"]
        with (
            contextlib.closing(MountWatch()) as watch,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server,
        ):
            assert server.stdout is not None
            server.stdout.readline()
            mount("--bind", HOME / "data", HOME / "data")
            assert (watch.take_change(), watch.has_missed_any(server.pid)) == (True, False)
            mount("-o", "remount,bind,ro", HOME / "data")
            assert (watch.take_change(), watch.has_missed_any(server.pid)) == (True, True)

    in_lab(tmp_path, work)
