"""The list of nodes that the daemon gives to the client of /mfs."""

import asyncio
import json
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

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
