"""A forked child logs where its parent does, although it closes its other descriptors."""

import logging
import logging.handlers
import os
import socket
from pathlib import Path

import pytest

from migrated.linux.fork_child import fork_child


async def log_from_a_child(handler: logging.Handler, victim: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def job() -> int:
        opened = [os.open(victim, os.O_WRONLY | os.O_CREAT | os.O_APPEND) for _ in range(200)]  # every free number
        logging.getLogger("child").error("from the child")
        return 0 if all(os.path.samestat(os.fstat(fd), victim.stat()) for fd in opened) else 1

    monkeypatch.setattr(logging.getLogger(), "handlers", [handler])
    try:
        assert await fork_child("test", set(), job).wait(10) == 0
    finally:
        handler.close()
    assert victim.read_bytes() == b""


async def test_its_lines_reach_the_log_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    await log_from_a_child(logging.FileHandler(tmp_path / "log"), tmp_path / "victim", monkeypatch)
    assert (tmp_path / "log").read_text() == "from the child\n"


async def test_its_lines_reach_syslog(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as syslog:
        syslog.bind("log")
        await log_from_a_child(logging.handlers.SysLogHandler("log"), tmp_path / "victim", monkeypatch)
        assert b"from the child" in syslog.recv(1000, socket.MSG_DONTWAIT)
