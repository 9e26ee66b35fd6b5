"""The migration service keeps nothing about a home shim after that shim has exited."""

import json
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.daemon import home_shims
from migrated.daemon.service import MigrationService
from migrated.wire import request_socket
from omprotocol.errors import MosixError

PID = os.getpid()


def _service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: dict[str, Any]) -> MigrationService:
    """Return a service on node 1 to which every shim reports `status`."""
    node: Any = SimpleNamespace(number=1, paths=SimpleNamespace(journal_dir=tmp_path / "journal", run_dir=tmp_path))

    async def answer(*_: object) -> AsyncIterator[bytes]:
        yield json.dumps({"ok": True, "result": status, "over": False}).encode()

    monkeypatch.setattr(request_socket, "lines_from_shim", answer)
    return MigrationService(node, lambda _: None)


async def test_an_adopted_shim_is_forgotten_at_its_exit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    status = {"state": State.AWAY.value, "node": 2, "uid": 0, "moves": 1, "members": {}, "shim_pid": 9}
    service = _service(tmp_path, monkeypatch, status)
    on_exit: list[Callable[[], None]] = []
    monkeypatch.setattr(service.shims, "watch", lambda _, ended: on_exit.append(ended))

    assert await service._homes._adopt(PID, 1)
    assert [one.pid for one in service.away()] == [PID]
    on_exit.pop()()
    assert (service.away(), service._homes._shim_of) == ([], {})


async def test_an_unreadable_status_is_logged_once_per_shim(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    service = _service(tmp_path, monkeypatch, {"of": "a newer release"})
    monkeypatch.setattr(home_shims, "_RETRY_S", 0)
    for shims in (1, 2):
        monkeypatch.setattr(home_shims, "is_free", Mock(side_effect=[False, False, True]))
        await service._homes._run_recovery(Mock(pid=PID, start_ticks=1))
        assert caplog.messages.count("shim.status_unreadable") == shims

    await service._homes._adopt_without_record(PID, "damaged")
    assert not service._homes._unreadable_shims


@pytest.mark.parametrize(
    ("pid", "words"),
    [(PID, "one of its threads or children ended"), (2**22 + 1, "ended before its move was complete")],
    ids=["a child", "itself"],
)
async def test_a_failed_move_says_which_process_has_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pid: int, words: str
) -> None:
    service = _service(tmp_path, monkeypatch, {})
    monkeypatch.setattr(service, "_move", AsyncMock(side_effect=ProcessGone(2**22 + 2)))
    with pytest.raises(MosixError, match=f"Process {pid} .*{words}"):
        await service.move(pid, 2, AsyncMock())
