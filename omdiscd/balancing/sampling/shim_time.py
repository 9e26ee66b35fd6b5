"""The CPU time of home shims: what it has cost this node to send a process away, and to serve it since."""

from omdiscd.admin.interfaces import ProcessAway
from omdiscd.balancing.sampling.sampler import cpu_used_s
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError


class ShimTime:
    """Asks each shim for its PID once per move, and reads its CPU time from /proc."""

    def __init__(self, migration: Migration) -> None:
        self._migration = migration
        self._shims: dict[tuple[int, int], int] = {}

    async def cpu_s(self, pid: int) -> float | None:
        """The CPU time of the shim of a process that is away, and of the tools it has run; None if it is unknown."""
        entry = next((one for one in self._migration.away() if one.pid == pid), None)
        return None if entry is None else await self.cpu_s_of(entry)

    async def cpu_s_of(self, entry: ProcessAway) -> float | None:
        """Like `cpu_s`, without a search among all processes that are away."""
        if (shim := self._shims.get((entry.pid, entry.nmigs))) is None:
            try:
                shim = int((await self._migration.service.status(entry.pid))["shim_pid"])
            except MosixError, OSError, KeyError:  # the process has ended or is moving
                return None
            stays = {(one.pid, one.nmigs) for one in self._migration.away()}
            self._shims = {stay: known for stay, known in self._shims.items() if stay in stays}
            self._shims[entry.pid, entry.nmigs] = shim
        return cpu_used_s(shim, with_children=True) or None
