"""The file server reports the directories that are renamed at home."""

import os
import socket
from pathlib import Path

import pytest

from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.directory_notices import PATH_BYTES
from tests.support.mfs_lab import AWAY, HOME, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
TIMEOUT_S = 60.0


def test_a_working_directory_follows_a_rename_at_home(tmp_path: Path) -> None:
    def work() -> None:
        ours, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(TIMEOUT_S)
        with mounted(directory_notices=far, options=ServerConfig(ServerMode.BODY)):
            far.close()
            (HOME / "one").mkdir()
            (HOME / "unknown").mkdir()
            os.chdir(AWAY / "one")
            (HOME / "unknown").rename(HOME / "other")
            (HOME / "one").rename(HOME / "two")
            _, (directory,), _, _ = socket.recv_fds(ours, PATH_BYTES, 1)
            path = os.readlink(f"/proc/self/fd/{directory}")
            os.close(directory)
            assert path.endswith("/two")
            assert os.path.exists(AWAY / "two")
            assert os.getcwd() == f"{AWAY}/two"
            os.chdir("/")

    in_lab(tmp_path, work)
