"""The CPU time of home shims: what it has cost this node to send a process away, and to serve it since."""

from __future__ import annotations

from omdiscd.balancing.sampler import cpu_used_s
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError


class ShimTime:
    """Asks each shim for its PID once per move, and reads its CPU time from /proc."""

    def __init__(self, migration: Migration) -> None:
        self._migration = migration
        self._shims: dict[tuple[int, int], int] = {}

    async def cpu_s(self, pid: int) -> float | None:
        """The CPU time of the shim of a process that is away, and of the tools it has run; None if it is unknown."""
        stays = {entry.pid: (entry.pid, entry.nmigs) for entry in self._migration.away()}
        self._shims = {stay: self._shims[stay] for stay in stays.values() if stay in self._shims}
        if pid not in stays:
            return None
        if (shim := self._shims.get(stays[pid])) is None:
            try:
                shim = self._shims[stays[pid]] = int((await self._migration.service.status(pid))["shim_pid"])
            except (MosixError, OSError, KeyError):  # the process has ended or is moving
                return None
        return cpu_used_s(shim, with_children=True) or None
