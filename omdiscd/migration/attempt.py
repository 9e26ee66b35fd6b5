"""One attempt to move a process, as it is logged and counted."""

import contextlib
from collections.abc import Mapping
from typing import Any

import msgspec

from migrated.core.errors import ProcessGone
from migrated.probe.status import read_facts
from omprotocol.doctor_process import DOCTOR_PROCESS
from omprotocol.errors import MosixError


class Attempt(msgspec.Struct, frozen=True):
    """A move attempt. `cause` (an error code) and `error` are empty on success.

    `by` is "balancer", "request", or "doctor" for the test move of `mosctl doctor`.
    """

    pid: int
    origin: int
    target: int
    by: str
    uid: int = -1
    command: str = ""
    frozen_ms: int = 0
    cause: str = ""
    error: str = ""

    @classmethod
    def begin(cls, pid: int, origin: int, target: int, by_balancer: bool) -> Attempt:
        """Read user and command now: the process may have ended when the move is over."""
        attempt = cls(pid, origin, target, "balancer" if by_balancer else "request")
        with contextlib.suppress(ProcessGone):  # the move will say so
            facts = read_facts(pid)
            by = "doctor" if facts.comm == DOCTOR_PROCESS and not by_balancer else attempt.by
            attempt = msgspec.structs.replace(attempt, uid=facts.uid, command=facts.comm, by=by)
        return attempt

    def done(self, report: Mapping[str, Any]) -> Attempt:
        """The attempt after it has succeeded; `report` is that of the home shim."""
        origin, frozen_ms = int(report.get("origin", self.origin)), round(report.get("frozen_ms", 0))
        return msgspec.structs.replace(self, origin=origin, frozen_ms=frozen_ms)

    def failed(self, error: Exception) -> Attempt:
        """The attempt after it has failed."""
        cause = "timeout" if isinstance(error, TimeoutError) else "internal"
        if isinstance(error, MosixError):
            cause = error.code[:40]
        return msgspec.structs.replace(self, cause=cause, error=str(error) or type(error).__name__)
