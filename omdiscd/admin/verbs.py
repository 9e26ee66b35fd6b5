"""The administration verbs of the control socket and the peer protocol.

This module parses arguments; `AdminService` does the work. A verb with a `node` argument is forwarded to that node,
which trusts the forwarding node to have checked that the user is an administrator.
"""

from collections.abc import Awaitable, Callable
from ipaddress import AddressValueError, IPv4Address
from typing import Any

from omdiscd.admin.interfaces import MoveTarget
from omdiscd.admin.nodes import FACTS_VERB, not_configured
from omdiscd.admin.service import AdminService
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.admin import to_plain
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omprotocol.errors import EXIT_NOT_FOUND, EXIT_USAGE, MosixError
from omprotocol.peer import Progress, no_progress
from omprotocol.timeouts import scaled

REMOTE_SETTING_S = scaled(10.0)
REMOTE_EVACUATION_S = 3600.0
"""Long, because emptying a node takes time in proportion to process size. The caller may disconnect earlier."""
PEER_VERB = "admin.do"

Action = Callable[[dict[str, Any], Progress], Awaitable[dict[str, Any]]]


class AdminVerbs:
    """Connects an AdminService with the registries."""

    def __init__(self, service: AdminService) -> None:
        self._service = service
        self._actions: dict[str, Action] = {
            "get": self._get,
            "set": self._set,
            "decay": self._decay,
            "expel": self._expel,
            "bring": self._bring,
            "drain": self._drain,
            "stop": self._stop,
        }

    def register(self, registry: Registry, peers: PeerRegistry) -> None:
        """Add every verb. Raises ValueError when one is there already."""
        registry.add("admin.get", self._here_or_there("get"), "anyone")
        for name in ("set", "decay", "expel", "bring", "drain", "stop"):
            registry.add(f"admin.{name}", self._here_or_there(name), "admin")
        registry.add("node.facts", self._facts, "anyone")
        registry.add("node.isup", self._isup, "anyone")
        registry.add("node.table", self._table, "anyone")
        registry.add("node.whois", self._whois, "anyone")
        registry.add("process.get", self._process_get, "anyone")
        registry.add("process.set", self._process_set, "owner")
        registry.add("process.place", self._process_place, "owner")
        registry.add("process.placed", self._process_placed, "owner")
        registry.add("process.list", self._process_list, "anyone")
        peers.add(FACTS_VERB, self._peer_facts)
        peers.add(PEER_VERB, self._peer_action)

    def _here_or_there(self, name: str) -> Callable[[Caller, dict[str, Any]], Awaitable[dict[str, Any]]]:
        action = self._actions[name]
        deadline_s = REMOTE_EVACUATION_S if name in ("expel", "bring", "drain", "stop") else REMOTE_SETTING_S

        async def handler(caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
            async def progress(body: dict[str, Any]) -> None:
                if caller.is_gone:
                    raise MosixError("interrupted", "The caller has gone, so no further move is started.")
                await caller.progress(body)

            node = whole(args, "node", 0)
            cluster = self._service.cluster
            if node in (0, cluster.own_node):
                return await action(args, progress)
            if cluster.address_of(node) is None:
                raise not_configured(node)
            passed_on = {key: value for key, value in args.items() if key != "node"}
            try:
                return await cluster.call(node, PEER_VERB, {"action": name, "args": passed_on}, deadline_s)
            finally:
                self._service.nodes.forget(node)

        return handler

    async def _get(self, _args: dict[str, Any], _progress: Progress) -> dict[str, Any]:
        service, lending = self._service, self._service.nodes.lending
        return {
            "node": service.cluster.own_node,
            "settings": to_plain(service.settings) | {"speed": service.speed},
            "measured_speed": service.measured_speed,
            "lent": lending is not None and lending.is_on,
            "owner_active": lending is not None and lending.is_owner_active,
        }

    async def _set(self, args: dict[str, Any], _progress: Progress) -> dict[str, Any]:
        name = args.get("name")
        if not isinstance(name, str):
            raise MosixError("bad-request", "The name of a setting is missing.", EXIT_USAGE)
        return {"already": self._service.change(name, args.get("value"))}

    async def _decay(self, args: dict[str, Any], _progress: Progress) -> dict[str, Any]:
        return {"already": self._service.change_decay(args.get("interval"), args.get("slow"), args.get("fast"))}

    async def _expel(self, _args: dict[str, Any], progress: Progress) -> dict[str, Any]:
        return {"moved": await self._service.expel(progress)}

    async def _bring(self, _args: dict[str, Any], progress: Progress) -> dict[str, Any]:
        return {"moved": await self._service.bring(progress)}

    async def _drain(self, _args: dict[str, Any], progress: Progress) -> dict[str, Any]:
        return {"moved": await self._service.drain(progress)}

    async def _stop(self, _args: dict[str, Any], progress: Progress) -> dict[str, Any]:
        return {"moved": await self._service.stop(progress)}

    async def _facts(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        return dict(await self._service.nodes.shown(whole(args, "node", 0)))

    async def _isup(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        return {"up": await self._service.nodes.is_up(whole(args, "node", 0))}

    async def _table(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        service = self._service
        return {
            "node": service.cluster.own_node,
            "yardstick": service.settings.sspeed,
            "nodes": await service.nodes.table(args.get("heard") is True),
        }

    async def _whois(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        cluster = self._service.cluster
        if "address" not in args:
            node = whole(args, "node", 0) or cluster.own_node
            if not node:
                raise MosixError("not-configured", "openMosix is not configured: this node has no number yet.")
            known = cluster.address_of(node)
            if known is None:
                raise not_configured(node)
            return {"node": node, "address": known}
        try:
            wanted = IPv4Address(str(args["address"]))
        except AddressValueError:
            raise MosixError("improper-value", f"{args['address']!r} is not an address", EXIT_USAGE) from None
        for number, address in cluster.nodes():
            if address == str(wanted):
                return {"node": number, "address": address}
        raise MosixError("no-such-node", f"Node at {wanted} is not configured", EXIT_NOT_FOUND)

    async def _process_get(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        return await self._facts_of(whole(args, "pid"), args)

    async def _facts_of(self, pid: int, args: dict[str, Any]) -> dict[str, Any]:
        processes = self._service.processes
        return processes.facts(pid, [] if args.get("cantmove") is False else await processes.reasons(pid))

    async def _process_set(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        pid = whole(args, "pid", caller.pid) or caller.pid
        wanted = args.get("set")
        if not isinstance(wanted, dict) or not wanted or len(wanted) > 32:
            raise MosixError("bad-request", "What to set is missing.", EXIT_USAGE)
        if pid == caller.pid and wanted.get("lock") == 0:
            wanted = {"consent": 1} | wanted
        for name, value in wanted.items():
            self._service.processes.set(pid, str(name), value, caller.uid, caller.is_admin)
        return await self._facts_of(pid, args)

    async def _process_place(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        pid = whole(args, "pid", caller.pid) or caller.pid
        self._service.processes.check_owner(pid, caller.uid, caller.is_admin)
        to: MoveTarget = "balance" if args.get("to") == "balance" else whole(args, "to")
        if isinstance(to, int) and isinstance(program := args.get("program"), str):
            await self._service.placement.prepare(pid, to, program)
        self._service.start_placement(pid, to)
        return {"pid": pid}

    async def _process_placed(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        return {"why_not": await self._service.placement.result(whole(args, "pid"), caller)}

    async def _process_list(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        rows = await self._service.processes.listing(
            args.get("cantmove") is True, _pids(args, "pids"), _pids(args, "cantmove_of")
        )
        kept = [one._asdict() for one in self._service.processes.kept_files()]
        return {"processes": rows, "kept_files": kept, "node": self._service.cluster.own_node}

    async def _peer_facts(self, _peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        return self._service.nodes.own_plain()

    async def _peer_action(self, _peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        action, inner = self._actions.get(str(args.get("action"))), args.get("args")
        if action is None or not isinstance(inner, dict):
            raise MosixError(
                "bad-request", "That node does not know this request: upgrade openMosix there.", EXIT_USAGE
            )
        return await action(inner, no_progress)


def _pids(args: dict[str, Any], name: str) -> set[int] | None:
    if (pids := args.get(name)) is None:
        return None
    if not isinstance(pids, list) or any(type(pid) is not int for pid in pids):
        raise MosixError("bad-request", f"{name}: a list of PIDs is expected.", EXIT_USAGE)
    return set(pids)


def whole(args: dict[str, Any], name: str, default: int | None = None) -> int:
    """Return the integer argument `name`. Raises MosixError `bad-request`."""
    value = args.get(name, default)
    if isinstance(value, bool) or not isinstance(value, int):
        raise MosixError("bad-request", f"{name}: a whole number is expected.", EXIT_USAGE)
    return value
