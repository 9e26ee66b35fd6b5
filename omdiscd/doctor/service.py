"""The verb `doctor`, and the peer verb by which another node takes part in its checks.

This module gathers the observations; `omdiscd.doctor.verdicts` turns them into findings. The test move is made by the
command itself, as an ordinary client.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from typing import Any

import msgspec

from migrated.core.same_people import SamePeople
from migrated.linux import kernel_features
from migrated.linux.user_namespace import why_unavailable
from omdiscd import __version__
from omdiscd.admin.verbs import whole
from omdiscd.cluster.membership import Membership
from omdiscd.cluster.node import PEER_TIMEOUT_S, MemberView, ThisNode
from omdiscd.configuration.settings import DaemonSettings
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.admin import AdminSettings
from omdiscd.doctor import verdicts
from omdiscd.doctor.absent import check_absent, check_overheard, check_strangers
from omdiscd.doctor.finding import Finding
from omdiscd.doctor.machine import check_machine
from omdiscd.doctor.overhearing import overhear
from omdiscd.doctor.people import check_people, check_users
from omdiscd.io.client_work import while_wanted
from omdiscd.io.interfaces import interface_names, present_interfaces
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.io.user_names import ordinary_users
from omdiscd.migration.service import Migration
from omdiscd.services.closed_ports import ClosedPorts, Tried
from omprotocol.errors import MosixError, PeerUnreachable, unknown_node
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

PROBE_VERB = "doctor.probe"
NODES_AT_ONCE = 8
BEACONS = 2
BEACON_S = scaled(0.15)
"""The time that a datagram is given to arrive."""
BEACONS_AGO_S = scaled(3.0)
"""How long before a probe its beacons (test announcements) may have been sent."""
OVERHEARD_PERIODS = 3
"""How long a node without members listens for others. An idle node sends a pulse every second period."""
OVERHEARING_MAX_S = 30.0


class Probed(msgspec.Struct):
    """Another node's answer to a probe: the paths on which it heard us, its accounts, and its test of our ports.

    `untried` is why it could not make that test, or empty.
    `lacks_private_uids`: why it cannot give guests a private uid, or empty; None if its release gives none.
    `times_s`: its time of day when it got the probe, and when it answered.
    `problems`: the devices that it lacks now, which its profile does not show before a reload.
    """

    heard: list[str]
    users: verdicts.UserNames
    tried: Tried
    untried: str
    has_seeds: bool = False
    times_s: tuple[float, float] | None = None
    same_people: SamePeople | None = None
    lacks_private_uids: str | None = None
    problems: list[str] = []


class Doctor:
    """The `doctor` service. `reread` returns the settings on disk, and blocks; `switches` those of `mosctl`."""

    def __init__(
        self,
        node: ThisNode,
        membership: Membership,
        migration: Migration,
        ports: ClosedPorts,
        settings: DaemonSettings,
        reread: Callable[[], DaemonSettings],
        switches: Callable[[], AdminSettings] = AdminSettings,
        why_jobs_stay: Callable[[int], str] = lambda _pid: "",
    ) -> None:
        self._node = node
        self._membership = membership
        self._migration = migration
        self._ports = ports
        self._settings = settings
        self._reread = reread
        self._switches = switches
        self._why_jobs_stay = why_jobs_stay
        self._one_at_a_time = asyncio.Lock()
        self._slots = asyncio.Semaphore(NODES_AT_ONCE)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("doctor", self._doctor, "anyone")
        peer_verbs.add(PROBE_VERB, self._probe)

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing."""

    async def _doctor(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """{"findings": [...], "movable": [{"node", "subject"}]}: the nodes to which a test move makes sense."""
        only = whole(args, "node", 0)
        if only and only != self._node.number and only not in self._expected():
            raise unknown_node(only)
        async with while_wanted(), self._one_at_a_time:
            isolation = await self._isolation()
            expected = self._expected()
            others = {node: address for node, address in sorted(expected.items()) if only in (0, node)}
            findings = await asyncio.to_thread(check_machine, self._node.paths, self._reread, self._settings)
            findings.append(self._daemon(findings))
            findings += verdicts.switches(self._switches(), self._migration.refusal_of_guests())
            if caller.uid:
                findings.append(verdicts.shell(self._why_jobs_stay(caller.pid)))
            findings += isolation
            users = await asyncio.to_thread(_ordinary_users)
            users.sort(key=lambda user: user[0] != caller.uid)  # a finding names only the first few

            async def check(node: int, address: str) -> list[Finding]:
                async with self._slots:
                    found = await self._against(node, address, users)
                await caller.progress({"phase": "checking", "node": node})
                return [msgspec.structs.replace(one, subject=self._subject(node, address)) for one in found]

            answers = await asyncio.gather(*(check(node, address) for node, address in others.items()))
            per_node = dict(zip(others, answers, strict=True))
        if not only or not expected:
            strangers = [address for address in self._membership.strangers() if address not in others.values()]
            findings += check_strangers(strangers, not expected and not isolation, self._node.config.network)
        movable = [
            {"node": node, "subject": found[0].subject}
            for node, found in per_node.items()
            if not self._migration.obstacle_to(node) and any(one.check == "tcp" and one.state == "ok" for one in found)
        ]
        findings += [one for found in per_node.values() for one in found]
        return {"findings": msgspec.to_builtins(findings), "movable": movable}

    def _expected(self) -> dict[int, str]:
        """The address of every other node that is known, in the map, or a seed."""
        numbering, expected = self._settings.numbering, {}
        for seed in self._node.config.network.seeds:
            if seed not in self._node.addresses and (number := numbering.number_of(int(IPv4Address(seed)))):
                expected[number] = seed
        if numbering.table is not None:
            expected |= {node: str(address) for node, address in numbering.table.nodes()}
        for removed in self._node.known.shut_out:
            expected.pop(removed.node, None)
        expected |= {member.node: member.address for member in self._node.members()}
        expected.pop(self._node.number, None)
        return expected

    def _has_members(self) -> bool:
        return any(member.is_up for member in self._node.members())

    async def _isolation(self) -> list[Finding]:
        """Why no other node is up, if this machine is the cause."""
        if self._has_members():
            return []
        config, began = self._node.config, time.monotonic()
        duration_s = min(OVERHEARD_PERIODS * config.membership.period_s, OVERHEARING_MAX_S)
        try:
            present = present_interfaces(interface_names())
            overheard = await asyncio.to_thread(
                overhear, config.network, self._settings.key, bytes.fromhex(self._node.boot_id), present, duration_s
            )
        except OSError as error:
            log.warning("doctor.cannot_listen", extra={"error": str(error)})
            return []
        if self._has_members():
            return []
        received = {one.node for one in overheard if self._membership.paths_heard(one.node, began)}
        used, guest_ports = self._settings.interfaces, self._migration.guest_ports
        return check_overheard(overheard, received, used, present, config.network, guest_ports)

    def _subject(self, node: int, address: str) -> str:
        member = self._node.member(node)
        return f"node {node} ({member.name}, {address})" if member and member.name else f"node {node} ({address})"

    def _daemon(self, machine: list[Finding]) -> Finding:
        node, rival = self._node, self._membership.discovery.claim.winner(time.monotonic())
        profile = node.profile_of(node.number)
        if rival is not None:
            why = f"{IPv4Address(rival.address)} has node number {node.number} too; change one address, or use a map"
        elif not node.own_node:
            why = "omdiscd has only just started and has no node number yet; try again in a moment"
        elif profile and profile.problem and all(one.state != "failed" for one in machine):
            why = f"omdiscd refuses to migrate for what it found at its start ({profile.problem}); reload it"
        else:
            return Finding("daemon", "ok", f"node {node.number} at {node.address}, release {__version__}")
        return Finding("daemon", "failed", why)

    async def _against(self, node: int, address: str, users: verdicts.UserNames) -> list[Finding]:
        member, own, theirs = self._node.member(node), *map(self._node.profile_of, (self._node.number, node))
        if member is None or not member.is_up or own is None or theirs is None:
            return [await check_absent(self._node, node, address)]
        findings = [
            Finding("key", "ok", "the same"),  # otherwise its datagrams would not decrypt
            *verdicts.compatibility(__version__, own, member.version, theirs, self._migration.obstacle_to(node)),
        ]
        try:
            return findings + await self._network(member, users)
        except PeerUnreachable as error:
            cure = f"open TCP {member.peer_port} in the firewall there"
            return [*findings, Finding("tcp", "failed", f"{error.message.rstrip('.')}; {cure}")]
        except MosixError as error:
            return [*findings, Finding("tcp", "failed", error.message)]

    async def _network(self, member: MemberView, users: verdicts.UserNames) -> list[Finding]:
        began = time.monotonic()
        await self._send_beacons(member.node)
        asked_s = time.time()
        probed = _as_probed(await self._node.call_peer(member.node, PROBE_VERB, {}, 2 * PEER_TIMEOUT_S))
        clocks = verdicts.clocks((asked_s, time.time()), probed.times_s)
        heard = self._membership.paths_heard(member.node, began)
        network = self._node.config.network
        return [
            check_users(probed.lacks_private_uids, probed.same_people or False, users, probed.users),
            check_people(member.node, probed.same_people, users, probed.users),
            clocks,
            *verdicts.datagrams(network, self._has_seeds or probed.has_seeds, heard, probed.heard),
            *await self._streams(member.node, probed),
        ]

    async def _streams(self, node: int, probed: Probed) -> list[Finding]:
        if probed.problems:  # it cannot serve its MFS port then, which would look like a firewall
            return [Finding("devices", "failed", f"it cannot take guests: {'; '.join(probed.problems)}")]
        there = await self._ports.try_ports(node, is_thorough=True)
        untried = [f"it could not try the ports of this node: {probed.untried}"] if probed.untried else []
        return verdicts.streams(dict(there), dict(probed.tried), untried)

    @property
    def _has_seeds(self) -> bool:
        return bool(self._node.config.network.seeds) or self._settings.numbering.table is not None

    async def _probe(self, peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        asked_s = time.time()
        heard = self._membership.paths_heard(peer.node, time.monotonic() - BEACONS_AGO_S)
        await self._send_beacons(peer.node)
        try:
            tried, untried = await self._ports.try_ports(peer.node, is_thorough=True), ""
        except MosixError as error:
            tried, untried = [], error.message
        users = await asyncio.to_thread(_ordinary_users)
        times_s = asked_s, time.time()
        declared = self._node.config.accounts.same_people
        problems = kernel_features.missing_devices()
        return msgspec.structs.asdict(
            Probed(heard, users, tried, untried, self._has_seeds, times_s, declared, why_unavailable(), problems)
        )

    async def _send_beacons(self, node: int) -> None:
        for _ in range(BEACONS):
            self._membership.announce_on_every_path(node)
            await asyncio.sleep(BEACON_S)


def _as_probed(answer: object) -> Probed:
    try:
        return msgspec.convert(answer, Probed)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The other node's check is not understood: {error}.") from None


def _ordinary_users() -> verdicts.UserNames:
    """Blocks on the name service."""
    return [(uid, name[:64]) for uid, name in ordinary_users()][: verdicts.USERS_MAX]
