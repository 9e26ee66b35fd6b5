"""The error of a shim that fails to start reaches the daemon."""

from __future__ import annotations

import os
from typing import NoReturn

import pytest

from migrated.daemon import zygote
from migrated.deputy.process_lock import ProcessLocked
from migrated.linux.spawn import Shims
from omprotocol.errors import MosixError


class ForkedHere(Shims):
    """Forks shims from the test process instead of a zygote, so that a test can replace a shim's main function."""

    async def _fork(self, name: str, descriptors: list[int]) -> int:
        self.pid = pid = os.fork()
        if pid == 0:
            zygote._become(name, os.fdopen(os.open("/dev/null", os.O_RDONLY)), descriptors)
        return pid


async def test_the_error_of_a_shim_is_raised_in_the_daemon(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> NoReturn:
        raise ProcessLocked(7)

    monkeypatch.setitem(zygote.SHIMS, "home", refuse)
    with pytest.raises(MosixError, match="Process 7 is being moved already") as caught:
        await (shims := ForkedHere()).start("home", b"{}", lambda: None)
    assert caught.value.code == "busy"
    os.waitpid(shims.pid, 0)
