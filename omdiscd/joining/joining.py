"""The new machine's side of a join: the verbs `cluster.join` and `cluster.seed`, and their reverse, `cluster.leave`.

Adopts the cluster's key, map and network settings, then restarts the daemon. Settings that the administrator has
written are never overwritten: a conflict refuses the join. A failed join changes no file.
"""

import asyncio
import errno
import itertools
import json
import logging
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from ipaddress import AddressValueError, IPv4Address
from typing import Any

import msgspec

from migrated.home.journal import Journal
from migrated.jail.guest_records import known_guests
from migrated.jail.placed_processes import placed_away, placed_guests
from omdiscd.cluster.node import PEER_TIMEOUT_S, MemberView, ThisNode
from omdiscd.configuration.config import SEEDS_MAX, NetworkSection
from omdiscd.configuration.settings import DaemonSettings
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.known_nodes import KnownNode
from omdiscd.io.interfaces import present_interfaces
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.joining.declaring import Declaring
from omdiscd.joining.file_changes import FileChanges
from omdiscd.joining.known_machines import known_machines
from omdiscd.joining.lending_switch import LendingSwitch
from omdiscd.joining.protocol import (
    ADVISED_SETTINGS,
    INVITER,
    JOINER,
    KEY_VERB,
    SHARED_SETTINGS,
    TERMS_VERB,
    KeyAnswer,
    Terms,
    require_root,
)
from omdiscd.joining.toml_editing import network_keys, with_network_keys
from omprotocol import cluster_key, peer
from omprotocol.certificates import Identity
from omprotocol.errors import EXIT_REFUSED, EXIT_USAGE, MosixError, PeerRefused, PeerUnreachable
from omprotocol.join_token import JoinToken
from omprotocol.node_lists import listed_nodes
from omprotocol.routes import route_to
from omprotocol.static_map import render_map
from omprotocol.text_files import read_for_editing

log = logging.getLogger(__name__)
_NO_CONTACT = (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EHOSTDOWN, errno.ENETDOWN, errno.ETIMEDOUT)


@dataclass(frozen=True)
class Restart:
    """`reread` returns the settings on disk or raises MosixError, and blocks. `now` restarts the daemon."""

    reread: Callable[[], DaemonSettings]
    now: Callable[[], None]


class Joining:
    """The service behind `mosctl join`. No process may move while `is_under_way`."""

    def __init__(self, node: ThisNode, settings: DaemonSettings, restart: Restart) -> None:
        self.is_under_way = False
        self._node = node
        self._settings = settings
        self._restart = restart
        self._declaring = Declaring(node, restart.reread, restart.now)
        self._lending_switch = LendingSwitch(node, restart.reread, restart.now)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("cluster.join", self._join, "owner")  # these three handlers require root
        verbs.add("cluster.leave", self._leave, "owner")
        verbs.add("cluster.seed", self._seed, "owner")
        self._declaring.register(verbs, peer_verbs)
        self._lending_switch.register(verbs)

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing."""

    def refusal_of_guests(self) -> str | None:
        """Why this node takes no guests now, or None."""
        return f"Node {self._node.number} takes no guests: it is joining a cluster." if self.is_under_way else None

    async def _join(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        require_root(caller)
        token = JoinToken.parse(str(args.get("token")))
        if self.is_under_way:
            raise MosixError("busy", "This node is joining a cluster already.", EXIT_REFUSED)
        self.is_under_way = True
        try:
            with FileChanges() as changes:
                answer = await self._adopt(
                    token, changes, args.get("keep_interface") is True, args.get("keep_members") is True
                )
        except BaseException:
            self.is_under_way = False
            raise
        log.warning("join.joined", extra={"inviter": token.address, "key_fingerprint": answer["key_fingerprint"]})
        self._restart.now()
        return answer

    async def _adopt(
        self, token: JoinToken, changes: FileChanges, keeps_interface: bool, keeps_members: bool
    ) -> dict[str, Any]:
        """Fetch and install the cluster's settings, map and key.

        With `keeps_interface` the interface is stored too, because the daemon was given it for this start only.
        With `keeps_members` the join is refused if this machine would leave others behind.
        """
        self._require_no_migrated_process()
        interface, address = route_to(token.address)
        is_used = interface in self._settings.interfaces
        terms = await _ask(token, TERMS_VERB, {"address": self._node.address if is_used else address}, Terms)
        left = self._left_by_joining(terms)
        if left and keeps_members:
            advice = f"To add {token.address} to that cluster instead, run 'mosctl invite' here, and its line there."
            raise _has_members(left, advice)
        network = _network_of(terms, token.address)
        optional = _not_default({key: getattr(network, key) for key in ADVISED_SETTINGS})
        if not terms.map and (network.seeds or not network.multicast):
            optional["seeds"] = list(dict.fromkeys((token.address, *network.seeds)))[:SEEDS_MAX]
        if keeps_interface or not is_used:
            optional["interfaces"] = [interface]
        self._configure(changes, {key: getattr(network, key) for key in SHARED_SETTINGS}, optional)
        self._install_map(changes, terms.map)
        await asyncio.to_thread(self._require_usable, interface, token.address)
        self._require_no_migrated_process()  # a move may have been on its way

        key = (await _ask(token, KEY_VERB, {}, KeyAnswer)).key
        old_key = self._replace_key(changes, key) if key != self._settings.key else ""
        return {
            "inviter": terms.node,
            "boot_id": self._node.boot_id,
            "key_fingerprint": cluster_key.fingerprint(key),
            "changed": [str(path) for path in changes.paths],
            "left": known_machines(left if old_key else (), self._node),
            "old_key": old_key,
        }

    async def _leave(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """Make a new key and restart, unless this machine knows no other member."""
        require_root(caller, "take a machine out of its cluster")
        left, old_key = self._other_members(), ""
        if left and args.get("keep_members") is not False:
            raise _has_members(left, "It needs a new invitation to return. For a pause, use 'mosctl stop'.")
        if left:
            if self.is_under_way or any(self._migrated_processes()):
                message = (
                    "This node cannot leave while it has migrated processes or is joining. Run 'mosctl stop' first."
                )
                raise MosixError("busy", message, EXIT_REFUSED)
            with FileChanges() as changes:
                old_key = self._replace_key(changes, os.urandom(cluster_key.KEY_BYTES))
            self.is_under_way = True
            log.warning("join.left", extra={"old_key": old_key})
            self._restart.now()
        facts = {"node": self._node.number, "boot_id": self._node.boot_id}
        return facts | {"left": known_machines(left, self._node), "old_key": old_key}

    def _other_members(self) -> list[KnownNode]:
        """Those that are switched off count too."""
        own = self._node.node_id or self._node.number
        return [one for one in self._node.known if one.key != own]

    def _left_by_joining(self, terms: Terms) -> list[KnownNode]:
        """The members that are not in the inviter's cluster.  One that is up has the present key, so it is not."""
        if terms.key_fingerprint == cluster_key.fingerprint(self._settings.key):
            return []
        return [
            one
            for one in self._other_members()
            if one.node != terms.node and (self._node.is_up(one.node) or one.node_id not in terms.members)
        ]

    def _replace_key(self, changes: FileChanges, key: bytes) -> str:
        """Install `key`.  Returns the path of the new file that keeps the present key."""
        path = self._node.paths.cluster_key
        names = (path.with_suffix(f".key.old.{count}" if count > 1 else ".key.old") for count in itertools.count(1))
        kept = next(name for name in names if not os.path.lexists(name))
        changes.write(kept, cluster_key.encoded(self._settings.key), cluster_key.KEY_MODE)
        changes.write(path, cluster_key.encoded(key), cluster_key.KEY_MODE)
        return str(kept)

    async def _seed(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """Set an address as the only seed and restart. Does nothing if seeds are already set."""
        require_root(caller)
        try:
            address = str(IPv4Address(str(args.get("address"))))
        except AddressValueError:
            raise MosixError("bad-request", "The address of the seed is missing.", EXIT_USAGE) from None
        with FileChanges() as changes:
            self._configure(changes, {}, {"seeds": [address]})
            await asyncio.to_thread(self._restart.reread)
        if changes.paths:
            self._restart.now()
        return {"changed": [str(path) for path in changes.paths]}

    def _migrated_processes(self) -> tuple[list[tuple[int, int]], list[tuple[int, int]]]:
        """Those that are away, and the guests.  Each is given as the PID to kill and its other node."""
        paths, boot_id = self._node.paths, self._node.machine_boot_id
        away = [(one.pid, one.node) for one in Journal(paths.journal_dir).records() if one.boot_id == boot_id]
        away += [(one.pid, one.node) for one in placed_away(paths.run_dir)]
        guests = [(one.shim_pid, one.home) for one in (*known_guests(paths.run_dir), *placed_guests(paths.run_dir))]
        return away, guests

    def _require_no_migrated_process(self) -> None:
        away, guests = self._migrated_processes()
        if away or guests:
            raise _refused(
                f"it has migrated processes ({len(away)} away, {len(guests)} as guests), which would be cut off. "
                f"{self._advice_for_stranded([*away, *guests])}Run 'mosctl stop', join, then 'mosctl start'"
            )

    def _advice_for_stranded(self, processes: list[tuple[int, int]]) -> str:
        """How to end those that `mosctl stop` cannot move."""
        stranded = {pid: node for pid, node in processes if node and not self._node.is_up(node)}
        if not stranded:
            return ""
        nodes, pids = (sorted(set(numbers)) for numbers in (stranded.values(), stranded))
        return (
            f"Some cannot move while node {', '.join(map(str, nodes))} is out of reach. If this machine was removed "
            f"from the cluster, those are lost already: end them with 'kill -KILL {' '.join(map(str, pids))}'. "
        )

    def _configure(self, changes: FileChanges, wanted: Mapping[str, Any], optional: Mapping[str, Any]) -> None:
        """Make [network] have the `wanted` values, and the `optional` ones for keys that it does not set."""
        path = self._node.paths.config_file
        added = _not_default(wanted) | dict(optional)
        try:
            present = network_keys(text := read_for_editing(path))
            for key, value in wanted.items():
                if present.get(key, value) != value:
                    ours, theirs = json.dumps(present[key]), json.dumps(value)
                    raise _refused(f"{path} sets {key} = {ours}, but the cluster has {theirs}. Remove that line")
            added = {key: value for key, value in added.items() if key not in present}
            changed = with_network_keys(text, added)
        except ValueError as error:
            lines = ", ".join(f"{key} = {json.dumps(value)}" for key, value in added.items()) or "nothing"
            raise _refused(f"{path} cannot be edited ({error}). Correct it; [network] needs {lines}") from None
        if added:
            changes.write(path, changed.encode("utf-8", "surrogateescape"), 0o644)

    def _install_map(self, changes: FileChanges, text: str) -> None:
        own = self._settings.numbering.table
        if own is None and text:
            changes.write(self._node.paths.map_file, text.encode(), 0o644)
        elif own is not None and render_map(own) != text:
            theirs = "another one" if text else "none"
            raise _refused(f"it has a static map, and the cluster has {theirs}. Drop it with 'setpe -off'")

    def _require_usable(self, interface: str, inviter: str) -> None:
        """Raise MosixError unless the daemon can start with the files as they are now, and reach the inviter."""
        settings = self._restart.reread()
        found = present_interfaces(settings.interfaces, settings.config.network.address)
        if interface not in (one.name for one in found):
            raise _refused(
                f"{inviter} is reached through {interface}, but omdiscd is told to use "
                f"{', '.join(settings.interfaces)}. Change its option -i or [network] interfaces"
            )
        settings.numbering.own(found)


def _not_default(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in settings.items() if value != getattr(NetworkSection(), key)}


def _network_of(terms: Terms, inviter: str) -> NetworkSection:
    try:
        return msgspec.convert(
            {key: terms.network[key] for key in (*SHARED_SETTINGS, *ADVISED_SETTINGS, "seeds")}, NetworkSection
        )
    except (KeyError, msgspec.ValidationError) as error:
        raise _refused(f"the settings of {inviter} are not understood ({error}). Install the same release") from None


async def _ask[Answer](token: JoinToken, verb: str, args: dict[str, Any], form: type[Answer]) -> Answer:
    identity = Identity.create(token.secret, JOINER)
    try:
        answer = await peer.call(token.address, token.port, identity, INVITER, verb, args, PEER_TIMEOUT_S)
        return msgspec.convert(answer, form)
    except PeerRefused:
        message = f"{token.address} does not know this token: it is mistyped or old. Get another with 'mosctl invite'."
        raise MosixError("bad-token", message, EXIT_REFUSED) from None
    except PeerUnreachable as error:
        raise MosixError("no-invitation", _why_unanswered(token, error), error.exit_status) from None
    except msgspec.ValidationError as error:
        raise MosixError("bad-answer", f"The answer of {token.address} is not understood: {error}.") from None


def _why_unanswered(token: JoinToken, error: PeerUnreachable) -> str:
    """Only a machine that answers can show that the token is at fault."""
    start = f"No invitation answers at {token.address}:{token.port}"
    number = error.__cause__.errno if isinstance(error.__cause__, OSError) else None
    if error.code == "peer-timeout":
        number = errno.ETIMEDOUT
    if number is not None and number in _NO_CONTACT:
        return (
            f"{start}: {os.strerror(number)}. Check that the machine is on and connected ('ping {token.address}'). "
            "If it is, open that TCP port in its firewall. Then repeat this command."
        )
    return (
        f"{start}: the token is used or has expired, omdiscd was restarted there, or a firewall blocks that TCP port. "
        "Get another token with 'mosctl invite'."
    )


def _has_members(left: list[KnownNode], advice: str) -> MosixError:
    names = listed_nodes((one.node, one.name or one.address) for one in left)
    message = f"This machine would leave its cluster with {names}. {advice}"
    return MosixError("has-members", message, EXIT_REFUSED)


def _refused(why: str) -> MosixError:
    return MosixError("cannot-join", f"This node cannot join: {why}. The token is still valid.", EXIT_REFUSED)
