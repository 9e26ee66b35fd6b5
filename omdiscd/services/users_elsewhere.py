"""Lets users inspect and control processes on other nodes.

The user's daemon forwards the request, and the target daemon checks it and runs the ordinary control verb. A remote
user is the local account of its uid only if `[accounts] same_people` says so. Otherwise it is a stranger: it owns
only its guests, and its groups count for nothing. By default a remote administrator may control ordinary users'
processes here, but not system processes.
"""

import asyncio
import contextlib
from typing import Annotated, Any

import msgspec

from migrated.core.same_people import is_same_person
from migrated.linux.credentials import account_name
from omdiscd.admin.process_verbs import check_steering
from omdiscd.admin.verbs import whole
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.client_work import while_wanted
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omprotocol.errors import EXIT_REFUSED, EXIT_USAGE, MosixError
from omprotocol.process_rows import FIRST_ORDINARY_UID, command_line
from omprotocol.timeouts import scaled

PEER_VERB = "user-asks"
READING = frozenset({"process.table", "process.get", "explain", "timeline"})
STEERING = frozenset({"migrate", "process.set", "process.renice", "process.signal", "guest.send"})
READING_S = scaled(30.0)
STEERING_S = 3600.0
"""Long, because a large process is slow to move. The move continues if the caller disconnects."""
NOBODY = 2**32 - 1
"""A uid that owns no process or file: to the kernel it means "leave unchanged"."""


class AskedUser(msgspec.Struct, frozen=True):
    """The requesting user, as known on the requesting node."""

    uid: Annotated[int, msgspec.Meta(ge=0, lt=NOBODY)]
    name: Annotated[str, msgspec.Meta(max_length=64)]
    is_admin: bool


class UsersElsewhere:
    """The service behind `node.ask` (see `omdiscd.cluster.service.Service`)."""

    def __init__(self, node: ThisNode) -> None:
        self._node = node
        self._verbs = Registry()

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Register the verb `node.ask` and its peer verb."""
        self._verbs = verbs
        verbs.add("node.ask", self._ask, "anyone")
        peer_verbs.add(PEER_VERB, self._asked)

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing."""

    async def _ask(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        node, verb, inner = whole(args, "node"), _verb(args), _inner(args)
        if node == self._node.own_node:
            return await self._verbs.handle(caller, verb, inner)
        user = AskedUser(caller.uid, await asyncio.to_thread(account_name, caller.uid), caller.is_admin)
        body = {"verb": verb, "args": inner, "user": msgspec.to_builtins(user)}
        if verb in STEERING:
            return await self._node.call_peer(node, PEER_VERB, body, STEERING_S, caller.progress)
        async with while_wanted():
            return await self._node.call_peer(node, PEER_VERB, body, READING_S, caller.progress)

    async def _asked(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        verb, inner = _verb(args), _inner(args)
        try:
            user = msgspec.convert(args.get("user"), AskedUser)
        except msgspec.ValidationError as error:
            raise MosixError("bad-request", f"The request names no valid user: {error}.", EXIT_USAGE) from None
        caller = await self._caller(user, peer)
        if not caller.is_admin and "pid" in inner:
            rows = (await self._verbs.handle(caller, "process.table", {"pid": inner["pid"]}))["rows"]
            if own := [row for row in rows if _is_guest_of(row, user, peer)]:
                caller = Caller(own[0]["uid"], NOBODY, 0, report=peer.progress)
        if verb in STEERING:
            if why_not := self._steering_refusal():
                raise MosixError("permission", why_not, EXIT_REFUSED)
            check_steering(caller, inner)
        answer = await self._verbs.handle(caller, verb, inner)
        if verb == "process.table" and not caller.is_admin:
            own = [row for row in answer["rows"] if _is_guest_of(row, user, peer)]
            await asyncio.to_thread(_show_to_owner, own, is_for_sending=inner.get("guests") == "only")
        if verb == "process.table" and (why_not := self._steering_refusal()):
            answer["rows"] = [row | {"why_not": why_not} for row in answer["rows"]]
        return answer

    async def _caller(self, user: AskedUser, peer: PeerCaller) -> Caller:
        is_trusted = self._node.config.steering.from_other_nodes == "everything"
        name_here = await asyncio.to_thread(account_name, user.uid)
        is_known = user.uid == 0 or is_same_person(self._node.config.accounts.same_people, user.name, name_here)
        uid = user.uid if is_known and (is_trusted or user.uid >= FIRST_ORDINARY_UID) else NOBODY
        return Caller(uid, NOBODY, 0, is_admin=user.is_admin and is_known, report=peer.progress)

    def _steering_refusal(self) -> str:
        if self._node.config.steering.from_other_nodes != "nothing":
            return ""
        return f"Node {self._node.number} does not let users of other nodes control its processes ([steering])."


def _is_guest_of(row: dict[str, Any], user: AskedUser, peer: PeerCaller) -> bool:
    """A guest has a private uid here.  The other processes in its jail are root's."""
    return bool(row["uid"] and row["home_uid"] == user.uid and peer.node in (row["guest"], row["jail_of"]))


def _show_to_owner(rows: list[dict[str, Any]], *, is_for_sending: bool) -> None:
    """Complete the rows of a user's own guests, which were listed as another user's.  Blocks."""
    for row in rows:
        with contextlib.suppress(OSError):  # it has ended
            row["command"] = command_line(row["pid"]) or row["name"]
        if is_for_sending or not row["guest"]:
            row["why_not"] = ""


def _verb(args: dict[str, Any]) -> str:
    verb = args.get("verb")
    if not isinstance(verb, str) or verb not in READING | STEERING:
        raise MosixError("bad-request", "This cannot be asked of another node's processes.", EXIT_USAGE)
    return verb


def _inner(args: dict[str, Any]) -> dict[str, Any]:
    inner = args.get("args", {})
    if not isinstance(inner, dict):
        raise MosixError("bad-request", "The arguments of the request are not an object.", EXIT_USAGE)
    return inner
