"""Asks the other nodes which users of this node they refuse, and answers that question for them.

Such a node takes everybody else's jobs, so neither its profile nor its load vector shows the refusal.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec

from migrated.daemon.admission import USERS_MAX, OfferedUsers
from migrated.linux.credentials import account_name
from omdiscd.admin.nodes import ANSWER_S, ASKED_AT_ONCE
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.io.user_names import ordinary_users
from omprotocol.errors import EXIT_USAGE, MosixError

PEER_VERB: Final = "refused-users"
CACHE_S: Final = 20.0


class _UsersInQuestion(msgspec.Struct):
    users: OfferedUsers


class _UserRefusals(msgspec.Struct):
    reasons: Annotated[list[str], msgspec.Meta(max_length=USERS_MAX)]


class RefusedUsers:
    """A service (see `omdiscd.cluster.service.Service`).  `refusal_of`: see `Migration.refusal_of_user`."""

    def __init__(self, node: ThisNode, refusal_of: Callable[[int, str], str]) -> None:
        self._node = node
        self._refusal_of = refusal_of
        self._answers: dict[int | None, tuple[float, dict[int, list[str]]]] = {}
        self._asking = asyncio.Lock()
        self._slots = asyncio.Semaphore(ASKED_AT_ONCE)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the peer verb."""
        peer_verbs.add(PEER_VERB, self._asked)

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Drop the cached answers."""
        self._answers.clear()

    async def reasons(self, uid: int | None = None) -> dict[int, list[str]]:
        """By node, why it refuses the user `uid`; without one, each of the first USERS_MAX ordinary accounts."""
        async with self._asking:
            now = time.monotonic()
            self._answers = {key: entry for key, entry in self._answers.items() if now < entry[0]}
            if (known := self._answers.get(uid)) is None:
                nodes = [member.node for member in self._node.members() if member.is_up]
                users = await asyncio.to_thread(_users, uid) if nodes else []
                answers = await asyncio.gather(*(self._ask(node, users) for node in nodes))
                found = {node: why for node, why in zip(nodes, answers, strict=True) if why}
                known = self._answers[uid] = now + CACHE_S, found
            return known[1]

    async def _ask(self, node: int, users: list[tuple[int, str]]) -> list[str]:
        try:
            async with self._slots:
                answer = await self._node.call_peer(node, PEER_VERB, {"users": users}, ANSWER_S)
            return msgspec.convert(answer, _UserRefusals).reasons
        except MosixError, msgspec.ValidationError:  # it is silent, or its release does not know the verb
            return []

    async def _asked(self, _peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        try:
            users = msgspec.convert(args, _UsersInQuestion).users
        except msgspec.ValidationError as error:
            raise MosixError("bad-request", f"The list of users is not valid: {error}.", EXIT_USAGE) from None
        reasons = await asyncio.to_thread(lambda: [self._refusal_of(uid, name) for uid, name in users])
        return {"reasons": [why for why in reasons if why]}


def _users(uid: int | None) -> list[tuple[int, str]]:
    """Each uid with the name that an offer would give it.  Blocks on the name service."""
    uids = [uid] if uid is not None else list(dict(ordinary_users()))[:USERS_MAX]
    return [(one, account_name(one)) for one in uids]
