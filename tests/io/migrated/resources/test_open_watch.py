"""A process that opens a file which a guest has mapped gets it only once the guest is home, and otherwise an error."""

import asyncio
import contextlib
import os
import subprocess

import pytest

from migrated.linux.poll import readable
from migrated.ptrace.tracee import Tracee
from migrated.resources.mappings.open_watch import OpenWatch
from migrated.resources.mappings.wait_cycles import WaitCycles, WaitList

pytestmark = pytest.mark.root


async def test_a_waiting_open_goes_on_when_the_watch_is_removed(tmp_path):
    (path := tmp_path / "mapped").write_text("text")
    file, wanted = (path.stat().st_dev, path.stat().st_ino), asyncio.Event()
    (work_dir := tmp_path / "shims" / "1").mkdir(parents=True)
    with contextlib.closing(OpenWatch(work_dir, wanted.set, lambda: None)) as watch:
        watch.add(file, str(path), str(path), is_writable=True)
        watch.begin_waits(file)
        opener = await asyncio.create_subprocess_exec(
            "cat", path, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT, env={"LC_ALL": "C"}
        )
        await asyncio.wait_for(wanted.wait(), 30)
        watch.remove(file)
        assert (await opener.communicate())[0] == b"text"


async def test_the_deputy_of_a_placed_job_is_let_through_and_listed(tmp_path):
    (path := tmp_path / "mapped").write_text("text")
    file, wanted = (path.stat().st_dev, path.stat().st_ino), asyncio.Event()
    for name in "mapper", "writer":
        (tmp_path / "shims" / name).mkdir(parents=True)
    lists, script = WaitCycles(tmp_path / "shims" / "writer"), "read go; : >> $0; echo opened; read end"
    with (
        contextlib.closing(OpenWatch(tmp_path / "shims" / "mapper", wanted.set, lambda: None)) as watch,
        subprocess.Popen(["sh", "-c", script, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as deputy,
        lists.returning([deputy.pid]),
    ):
        watch.add(file, str(path), str(path), is_writable=False)
        watch.begin_waits(file)
        Tracee(deputy.pid)
        os.write(deputy.stdin.fileno(), b"\n")
        await asyncio.wait_for(wanted.wait(), 30)
        try:
            assert readable([deputy.stdout.fileno()], 30)
            assert lists.let_through_by_others() == {file: False}
        finally:
            watch.remove(file)
        assert lists.let_through_by_others() == {}


def test_the_lists_of_one_placer_are_merged(tmp_path):
    for name, waiting in ("first", 11), ("second", 12):
        (tmp_path / name).mkdir()
        (lists := WaitCycles(tmp_path / name)).publish({waiting}, set(), is_freezing=name == "first")
    assert lists.read_all() == {os.getpid(): WaitList(os.getpid(), {11, 12}, is_freezing=True)}
