"""The outcome of an in-doubt commit: home has sent Go, and the host has not confirmed it.

The host records the outcome of each migration.  Home asks until it gets a final answer, or until the copy can no longer
be running: its lease began before Go, and home grants no new one after closing the link.
"""

import asyncio
from enum import StrEnum

from migrated.core.lease import certain_after_s
from migrated.home.state import HomeState, HostSession
from migrated.wire.requests import Destination
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.peer import call
from omprotocol.timeouts import scaled

_ASK_TIMEOUT_S = scaled(3.0)
_PAUSE_S = 0.2


class CopyOutcome(StrEnum):
    """What the host knows about a copy.  Only NEVER_RAN and RAN are final."""

    NEVER_RAN = "never-ran"
    RAN = "ran"
    RUNNING = "running"
    PENDING = "pending"
    UNKNOWN = "unknown"


ENDED = frozenset({CopyOutcome.NEVER_RAN, CopyOutcome.RAN})


async def ask_outcome(home: HomeState, session: HostSession) -> CopyOutcome:
    """Ask the host for the outcome.  The link must already be closed.  On return the copy no longer executes."""
    return await ask_node(home.identity, session.destination, session.migration_id, certain_after_s(home.spec.lease_s))


async def ask_node(identity: Identity, there: Destination, migration_id: str, within_s: float) -> CopyOutcome:
    """Ask the node repeatedly until the outcome is final.  Returns UNKNOWN after `within_s`."""
    try:
        async with asyncio.timeout(within_s):
            while True:
                fate = await ask_once(identity, there, migration_id)
                if fate in ENDED:
                    return fate
                await asyncio.sleep(_PAUSE_S)
    except TimeoutError:
        return CopyOutcome.UNKNOWN


async def ask_once(identity: Identity, there: Destination, migration_id: str) -> CopyOutcome:
    """What the node knows of a migration now; UNKNOWN if it does not answer, or another machine has its address."""
    args, (node, address) = {"migration_id": migration_id, "node_id": there.node_id}, there.whereabouts
    try:
        answer = await call(address, there.port, identity, node, "guest-fate", args, timeout_s=_ASK_TIMEOUT_S)
        return CopyOutcome(str(answer.get("fate")))
    except MosixError, ValueError:
        return CopyOutcome.UNKNOWN
