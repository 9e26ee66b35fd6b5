"""The error of a shim that fails to start reaches the daemon."""

import logging
import os
from pathlib import Path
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


@pytest.mark.parametrize(("error", "is_logged"), [(ProcessLocked(7), False), (MosixError("other", "No."), True)])
async def test_only_a_fault_is_logged_with_its_traceback(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, error: MosixError, is_logged: bool
) -> None:
    def fail() -> NoReturn:
        logging.getLogger(zygote.__name__).addHandler(logging.FileHandler(tmp_path / "log"))
        raise error

    monkeypatch.setitem(zygote.SHIMS, "home", fail)
    with pytest.raises(MosixError):
        await (shims := ForkedHere()).start("home", b"{}", lambda: None)
    os.waitpid(shims.pid, 0)
    assert ("Traceback" in (tmp_path / "log").read_text()) == is_logged
