"""A node on which the zygote needs longer to load than a shim may take to start."""

import asyncio
import os
import signal

import pytest

from migrated.linux import spawn
from omprotocol.errors import MosixError

pytestmark = pytest.mark.root


async def test_a_zygote_that_is_still_loading_is_not_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    shims, ended = spawn.Shims(), asyncio.Event()
    try:
        shims.prepare()
        os.kill(zygote := shims._zygote.pid, signal.SIGSTOP)
        monkeypatch.setattr(spawn, "START_TIMEOUT_S", 0.1)
        asyncio.get_running_loop().call_later(0.5, os.kill, zygote, signal.SIGCONT)
        with pytest.raises(MosixError, match="did not start"):  # it is forked, and refuses the empty specification
            await shims.start("hold", b"", ended.set)
        await asyncio.wait_for(ended.wait(), 30)
        assert shims._zygote.pid == zygote
    finally:
        shims.close()
