"""A process that opens a file which a guest has mapped gets it only once the guest is home, and otherwise an error."""

import asyncio
import contextlib

import pytest

from migrated.resources.mappings.open_watch import OpenWatch

pytestmark = pytest.mark.root


async def test_a_waiting_open_goes_on_when_the_watch_is_removed(tmp_path):
    (path := tmp_path / "mapped").write_text("text")
    file, wanted = (path.stat().st_dev, path.stat().st_ino), asyncio.Event()
    (work_dir := tmp_path / "shims" / "1").mkdir(parents=True)
    with contextlib.closing(OpenWatch(work_dir, wanted.set)) as watch:
        watch.add(file, str(path), str(path), is_writable=True)
        watch.begin_waits(file)
        opener = await asyncio.create_subprocess_exec(
            "cat", path, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT, env={"LC_ALL": "C"}
        )
        await asyncio.wait_for(wanted.wait(), 30)
        watch.remove(file)
        assert (await opener.communicate())[0] == b"text"
