"""A process with files that root is denied, as in an NFS home with root_squash."""

import asyncio
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.survey import root_access
from migrated.survey.retry import survey_with_retries

pytestmark = pytest.mark.root
OWNER, SQUASHED = 12345, 65534


@pytest.fixture
def nfs_home(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A directory that the survey takes for an NFS mount with root_squash."""
    ask = root_access.denied_reasons

    def squashed(paths: dict[str, tuple[str, bool]]) -> list[str]:
        os.seteuid(SQUASHED)
        try:
            return ask(paths)
        finally:
            os.seteuid(0)

    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        monkeypatch.setattr(root_access, "kinds_of_mounts", lambda _: {"/": "ext4", name: "nfs4"})
        monkeypatch.setattr("migrated.survey.retry.denied_reasons", squashed)
        os.chown(name, OWNER, OWNER)
        yield Path(name)


@pytest.mark.parametrize("mode", [0o700, 0o755])
def test_it_stays_only_if_root_cannot_reach_its_files(nfs_home: Path, mode: int) -> None:
    nfs_home.chmod(mode)
    quiet = subprocess.DEVNULL
    with (nfs_home / "out").open("w") as out:
        job = subprocess.Popen(["sleep", "600"], stdin=quiet, stdout=out, stderr=quiet, cwd="/")
    try:
        reasons = asyncio.run(survey_with_retries(job.pid)).reasons
    finally:
        job.kill()
        job.wait()
    assert reasons == ([f"root may not access {nfs_home}/out (NFS with root_squash)"] if mode == 0o700 else [])
