"""Files through MFS behave as the same files at home, for root and for a user, plain and over TLS."""

import os
from pathlib import Path

import pytest

from migrated.linux.disks.file_systems import FileSystem
from migrated.mfs.modes import ServerConfig
from migrated.mfs.server import export
from tests.support.mfs_lab import AWAY, HOME, NATIVE, USER, as_user, in_lab, make_certificate, mounted
from tests.support.mfs_script import Script, picture

pytestmark = [pytest.mark.root, pytest.mark.fuse]


@pytest.mark.parametrize(
    ("seed", "user", "tls", "options"),
    [
        (1, 0, False, ServerConfig()),
        (2, USER, False, ServerConfig()),
        (3, USER, True, ServerConfig()),
        (4, USER, False, ServerConfig(max_fds=16)),
        (5, 0, True, ServerConfig(cache_s=0, max_write=16384)),
    ],
)
def test_random_operations_as_native(tmp_path: Path, seed: int, user: int, tls: bool, options: ServerConfig) -> None:
    certificate = make_certificate(tmp_path / "pem") if tls else None

    def work() -> None:
        if not options.cache_s:  # as on a network file system, each close asks home for errors
            export.file_system_named = lambda _: FileSystem(is_served=True)
        with mounted(user=user, tls=certificate, options=options):
            script = Script(seed)

            def compare() -> None:
                os.umask(0o027)
                expected = script.run(NATIVE, 900)
                found = script.run(AWAY, 900)
                for step, (want, got) in enumerate(zip(expected, found, strict=True)):
                    assert got == want, f"step {step}"
                assert picture(AWAY) == picture(HOME)

            if user:
                as_user(user, compare)
            else:
                compare()
            assert picture(HOME) == picture(NATIVE)

    in_lab(tmp_path, work)
