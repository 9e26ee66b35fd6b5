"""When a placer starts a second file server for its compiler jails."""

from pathlib import Path

import msgspec
import pytest

from migrated.core.recovery.terms import RecoveryTerms
from migrated.linux import fs_syscalls
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.placer.compiler_server import CompilerServers
from migrated.wire.standing_requests import PlacerSpec
from omprotocol.certificates import Identity
from tests.support.mfs_lab import HOME, eventually, in_lab
from tests.support.placer_rig import OWNER

pytestmark = pytest.mark.root


def test_a_second_server_takes_new_links_after_a_missed_mount_new_settings_or_a_crash(tmp_path: Path) -> None:
    def work() -> None:
        directories = {"run_dir": str(tmp_path), "state_dir": str(tmp_path)}
        spec = PlacerSpec(
            owner=OWNER, node=1, identity=Identity.create(bytes(32), 1), recovery=RecoveryTerms(), **directories
        )
        servers = CompilerServers(MappedForWriting())
        first = servers.server_for(spec)
        root = Path(f"/proc/{first.process.pid}/root")
        eventually(lambda: not (root / "proc/self").exists(), "it has not entered its export")
        assert servers.server_for(spec) is first
        fs_syscalls.mount("none", str(HOME), "tmpfs", 0)  # the lab's mounts do not propagate
        second = servers.server_for(spec)
        spec = msgspec.structs.replace(spec, lease_s=2 * spec.lease_s)
        third = servers.server_for(spec)
        assert len({first, second, third}) == 3
        third.process.kill()
        assert servers.server_for(spec) is not third
        assert not first.process.ended()

    in_lab(tmp_path, work)
