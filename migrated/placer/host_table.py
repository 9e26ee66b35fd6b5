"""The placer's standing jails: on each host an ordinary one, a compiler jail, or both.

The daemon asks for the first jail on a host.  The other is added when a job needs it.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from migrated.linux.clock import now
from migrated.mfs.server.standing.lookup_journal import LookupJournal
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.placer.host import StandingHost
from migrated.wire.requests import Destination
from migrated.wire.standing_requests import PlacerSpec
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)
_REST_S: Final = 30.0
"""For how long a jail that could not be added is not tried again."""


class _Jail(NamedTuple):
    node: int
    for_compilers: bool


class HostTable:
    """The links run in `tasks`.  `announce` is called with the nodes that take jobs, whenever they change."""

    def __init__(
        self, spec: PlacerSpec, tasks: asyncio.TaskGroup, mapped: MappedForWriting, announce: Callable[[set[int]], None]
    ) -> None:
        self._spec, self._tasks, self._mapped, self._announce = spec, tasks, mapped, announce
        self._lookups = LookupJournal()
        self._hosts: dict[_Jail, StandingHost] = {}
        self._retired: set[StandingHost] = set()
        self._destinations: dict[int, Destination] = {}
        self._linking: dict[_Jail, asyncio.Lock] = {}
        self._adding: dict[_Jail, asyncio.Task[None]] = {}
        self._resting_until: dict[_Jail, float] = {}
        self._open_nodes: set[int] = set()

    def __iter__(self) -> Iterator[StandingHost]:
        return iter([*self._hosts.values(), *self._retired])

    def __bool__(self) -> bool:
        """Whether a link is open, or is being opened."""
        return bool(self._hosts or self._retired) or any(lock.locked() for lock in self._linking.values())

    def poll(self, *, awaits_builds: bool) -> None:
        """Call this about once a second.  With `awaits_builds`, idle compiler jails stay longer than others."""
        for host in self:
            host.poll(awaits_builds=awaits_builds)
        self._announce_changes()

    def renew(self, spec: PlacerSpec) -> None:
        """Build all further jails by `spec`.  The present ones take no more jobs, and end with their last."""
        self._spec = spec
        for jail in list(self._hosts):
            self._retire(jail)
        self._announce_changes()

    def _retire(self, jail: _Jail) -> None:
        self._retired.add(host := self._hosts.pop(jail))
        host.is_retired = True

    async def link(self, destination: Destination, *, for_compilers: bool) -> None:
        """Return when there is such a jail at `destination`.  Raises MosixError, OSError."""
        jail = _Jail(destination.node, for_compilers)
        self._destinations[jail.node] = destination
        async with self._linking.setdefault(jail, asyncio.Lock()):
            while jail not in self._hosts:
                spec = self._spec
                host = await StandingHost.open(
                    spec, destination, self._mapped, self._lookups, for_compilers=for_compilers
                )
                self._hosts[jail] = host
                self._tasks.create_task(self._serve(jail, host), name=f"node {jail.node}")
                if spec is not self._spec:
                    self._retire(jail)
                self._announce_changes()

    async def find(self, node: int, timeout_s: float, *, is_compilation: bool) -> StandingHost | None:
        """The jail for a job on `node`; None if there is none within `timeout_s`.

        A compilation does not wait for the compiler jail, since it can run in the ordinary one.
        """
        wanted, other = _Jail(node, is_compilation), _Jail(node, not is_compilation)
        if wanted not in self._hosts and self._ready(other) and now() >= self._resting_until.get(wanted, 0.0):
            if wanted not in self._adding:
                self._adding[wanted] = self._tasks.create_task(self._add(wanted), name=f"second jail on node {node}")
            if not is_compilation:
                await asyncio.wait({self._adding[wanted]}, timeout=timeout_s)
        return self._ready(wanted) or self._ready(_Jail(node, for_compilers=False))

    def is_opening(self, node: int) -> bool:
        """Whether a jail is being added on `node`."""
        return any(jail.node == node for jail in self._adding)

    def _ready(self, jail: _Jail) -> StandingHost | None:
        host = self._hosts.get(jail)
        return host if host is not None and host.takes_jobs else None

    async def _add(self, jail: _Jail) -> None:
        try:
            await self.link(self._destinations[jail.node], for_compilers=jail.for_compilers)
        except (MosixError, OSError) as error:
            self._resting_until[jail] = now() + _REST_S
            _log.info("placement.no_link", extra={"uid": self._spec.owner.uid, "node": jail.node, "why": str(error)})
        finally:
            del self._adding[jail]

    async def _serve(self, jail: _Jail, host: StandingHost) -> None:
        try:
            await host.run()
        finally:
            if host.is_retired:
                self._retired.remove(host)
            else:
                del self._hosts[jail]
            self._announce_changes()
            await host.close()

    def _announce_changes(self) -> None:
        if (nodes := {host.node for host in self if host.takes_jobs}) != self._open_nodes:
            self._open_nodes = nodes
            self._announce(nodes)
