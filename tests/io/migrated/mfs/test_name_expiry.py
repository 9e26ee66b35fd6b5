"""Without FUSE_EXPIRE_ONLY, a name that is in use and still valid is not invalidated."""

import os
import struct
from pathlib import Path

import pytest

from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.fuse_constants import InitFlag, Opcode
from migrated.mfs.protocol.fuse_wire import invalidate_name, request
from migrated.mfs.server.dispatch import ServedConnection
from migrated.mfs.server.session import ServerSession
from tests.support.mfs_lab import in_child


@pytest.mark.parametrize("has_expire_only", [True, False])
def test_a_directory_that_was_renamed_and_renamed_back(tmp_path: Path, has_expire_only: bool) -> None:
    def work() -> None:
        root_fd = os.open(tmp_path, os.O_PATH)
        os.chdir("/proc/self/fd")
        session = ServerSession(root_fd, ServerConfig(ServerMode.BODY, cache_s=600.0), flush=False)
        connection = ServedConnection(session)
        high_flags = (InitFlag.HAS_EXPIRE_ONLY >> 32) * has_expire_only
        connection.answer(
            memoryview(request(Opcode.INIT, 1, 0, struct.pack("=5I44x", 7, 37, 0, InitFlag.INIT_EXT, high_flags)))
        )
        for name in ("back", "gone"):
            connection.answer(memoryview(request(Opcode.LOOKUP, 2, 1, name.encode() + b"\0")))
            (tmp_path / name).rename(tmp_path / f"{name}.old")
        (tmp_path / "back.old").rename(tmp_path / "back")
        assert session.watch is not None
        session.watch.poll()
        sent = session.watch.take()
        assert invalidate_name(session.nodes.root.id, b"gone", expire_only=has_expire_only) in sent
        assert (b"back\0" in sent) == has_expire_only
        session.close()

    for name in ("back", "gone"):
        (tmp_path / name).mkdir()
    in_child(work)
