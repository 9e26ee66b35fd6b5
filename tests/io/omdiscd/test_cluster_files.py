"""The list of nodes that the daemon gives to the client of /mfs."""

import asyncio
import json
import signal
import subprocess
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from migrated.probe.status import read_facts
from omdiscd.configuration.config import Config
from omdiscd.services import cluster_files
from omprotocol.paths import Paths


@pytest.mark.parametrize("held_number", [2, 0], ids=["active", "claiming its number"])
async def test_a_new_node_is_listed_without_waiting_for_a_poll(tmp_path, monkeypatch, held_number):
    is_polled = asyncio.Event()

    async def never_again(_every_s):
        is_polled.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(cluster_files, "next_beat", never_again)
    monkeypatch.setattr(cluster_files.ClusterFiles, "_ensure_running", AsyncMock())
    members, config = [], Config(mfs={"mount_point": str(tmp_path / "mount")})
    node = SimpleNamespace(config=config, paths=Paths(run_dir=tmp_path), members=lambda: members)
    node.own_node, node.number, node.address = held_number, 2, "10.0.0.2"
    service = cluster_files.ClusterFiles(node, Mock(), Mock())
    running = asyncio.create_task(service.run())
    await is_polled.wait()
    members.append(SimpleNamespace(node=1, address="10.0.0.1", is_up=True))
    service.on_member_change(members[0], None)
    await asyncio.sleep(0)
    running.cancel()
    assert json.loads((tmp_path / "mfs/nodes.json").read_text()) == {"1": "10.0.0.1", "2": "10.0.0.2"}


async def test_the_client_of_another_release_ends_once_no_job_needs_it(tmp_path, monkeypatch):
    jobs_at_each_look, is_running = [True, True, False], []

    async def beat(_every_s):
        is_running.append((tmp_path / "mfs/mfs-client.json").exists())
        if not jobs_at_each_look:
            raise EOFError

    monkeypatch.setattr(cluster_files, "next_beat", beat)
    monkeypatch.setattr(cluster_files, "_has_jobs", lambda _paths: jobs_at_each_look.pop(0))
    config = Config(mfs={"mount_point": str(tmp_path / "mount")})
    node = SimpleNamespace(config=config, paths=Paths(run_dir=tmp_path), members=list, own_node=0, number=0)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as client:
        (tmp_path / "mfs").mkdir()
        record = {"pid": client.pid, "start_ticks": read_facts(client.pid).start_ticks, "specification": ""}
        (tmp_path / "mfs/mfs-client.json").write_text(json.dumps(record))
        with pytest.raises(EOFError):
            await cluster_files.ClusterFiles(node, Mock(), Mock()).run()
        assert is_running == [True, True, False]
        assert client.wait(60) == -signal.SIGTERM
