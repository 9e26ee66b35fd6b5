"""The verbs of the control socket, with their handlers and access levels.

The access level is checked here. Verbs with access "owner" are open to all users, so their handlers must compare
`caller.uid` with the owner of what they act on.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Literal

from omdiscd.control.pid_namespace import other_pid_namespace, uses_pids
from omprotocol.errors import EXIT_FAILED, EXIT_REFUSED, MosixError
from omprotocol.peer import Progress, no_progress

Access = Literal["anyone", "owner", "admin"]


@dataclass
class Caller:
    """A client of the control socket: its credentials from the kernel, and a callback for progress reports."""

    uid: int
    gid: int
    pid: int
    groups: frozenset[int] = frozenset()
    is_admin: bool = False
    report: Progress = field(default=no_progress, repr=False)
    is_gone: bool = False
    """True once the caller has hung up; a handler that only feeds the caller should end then."""
    has_other_pids: bool = False
    """True if its PIDs are those of another PID namespace.  `pid` is the daemon's number for it even then."""

    async def progress(self, body: dict[str, Any]) -> None:
        """Send one progress line; waits while the caller is slow to read, and drops it once the caller is gone."""
        await self.report(body)

    def may_act_for(self, uid: int) -> bool:
        """Whether the caller may act on a process of `uid`: administrators always, others on their own."""
        return self.is_admin or self.uid == uid


VerbHandler = Callable[[Caller, dict[str, Any]], Awaitable[dict[str, Any]]]


class Registry:
    """The verbs of one daemon."""

    def __init__(self) -> None:
        self._verbs: dict[str, tuple[VerbHandler, Access]] = {}

    def add(self, verb: str, handler: VerbHandler, access: Access) -> None:
        """Register `verb`. Raises ValueError when it is registered already."""
        if verb in self._verbs:
            raise ValueError(f"the verb {verb!r} is registered twice")
        self._verbs[verb] = (handler, access)

    def verbs(self) -> dict[str, Access]:
        """Return every verb with its access, sorted by name."""
        return {verb: access for verb, (_handler, access) in sorted(self._verbs.items())}

    async def handle(self, caller: Caller, verb: str, args: dict[str, Any]) -> dict[str, Any]:
        """Run the handler of `verb` for `caller`.

        Raises MosixError `unknown-verb`, `permission`, `other-pid-namespace`, or the handler's.
        """
        entry = self._verbs.get(verb)
        if entry is None:
            raise MosixError(
                "unknown-verb", f"omdiscd knows no request '{verb[:40]}': if it was upgraded, restart it.", EXIT_FAILED
            )
        handler, access = entry
        if access == "admin" and not caller.is_admin:
            message = "Permission denied: this needs root or membership of the group openmosix."
            raise MosixError("permission", message, EXIT_REFUSED)
        if caller.has_other_pids and uses_pids(verb, args):
            raise other_pid_namespace()
        return await handler(caller, args)
