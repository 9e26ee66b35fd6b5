"""What the daemon hears of a shim that does not start."""

from __future__ import annotations

import os
from typing import NoReturn

import pytest

from migrated.daemon import zygote
from migrated.deputy.process_lock import Claimed
from migrated.linux.spawn import Shims
from omprotocol.errors import MosixError


class ForkedHere(Shims):
    """Without a zygote, so that a test can say what the shim does."""

    async def _fork(self, name: str, descriptors: list[int]) -> int:
        self.pid = pid = os.fork()
        if pid == 0:
            zygote._become(name, os.fdopen(os.open("/dev/null", os.O_RDONLY)), descriptors)
        return pid


async def test_the_reason_of_a_shim_that_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> NoReturn:
        raise Claimed(7)

    monkeypatch.setitem(zygote.SHIMS, "home", refuse)
    with pytest.raises(MosixError, match="Process 7 is being moved already") as caught:
        await (shims := ForkedHere()).start("home", b"{}", lambda: None)
    assert caught.value.code == "busy"
    os.waitpid(shims.pid, 0)
