"""The composition root: creates and connects all parts of the daemon.

It defines the order of start and shutdown, and the task group in which all work runs.
"""

import asyncio
import logging
import os
import signal
import socket
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from random import SystemRandom
from typing import Any

import msgspec

from migrated.core.compatibility import Profile, encode_profile
from migrated.daemon.own_profile import read_own_profile
from migrated.linux.kernel_features import missing_devices
from omdiscd import __version__
from omdiscd.accounting.activity import ActivityRecorder
from omdiscd.accounting.placed_use import PlacedUse
from omdiscd.accounting.service import Accounting
from omdiscd.accounting.timeline import JobTimeline
from omdiscd.balancing.plugin import Balancing
from omdiscd.cluster.membership import Membership
from omdiscd.cluster.node import ThisNode, view_of
from omdiscd.cluster.remembering import Remembering
from omdiscd.cluster.roaming import Roaming
from omdiscd.cluster.service import Service
from omdiscd.configuration.config import Config, section
from omdiscd.configuration.known_nodes_file import load_known_nodes
from omdiscd.configuration.sections import BalancingForm, FilesForm, MigrationForm
from omdiscd.configuration.settings import DaemonSettings
from omdiscd.control.credentials import admin_group_id
from omdiscd.control.registry import Caller, Registry
from omdiscd.control.server import ControlServer
from omdiscd.core.discovery import Discovery
from omdiscd.core.member import Member, MemberState, Timings
from omdiscd.doctor.service import Doctor
from omdiscd.following.service import Following
from omdiscd.io import logs
from omdiscd.io.datagrams import DatagramSockets
from omdiscd.io.interfaces import Interface, present_interfaces
from omdiscd.io.node_key import load_node_key
from omdiscd.io.peer_server import PeerRegistry, PeerServer
from omdiscd.io.sd_notify import notify, notify_leaving, watchdog_period_s
from omdiscd.joining.granting import Granting
from omdiscd.joining.inviting import Inviting
from omdiscd.joining.joining import Joining, Restart
from omdiscd.joining.removing import Removing
from omdiscd.migration.checkpoints import Checkpoints
from omdiscd.migration.debuggers import Debuggers
from omdiscd.migration.log import MoveLog
from omdiscd.migration.service import Migration
from omdiscd.placement.service import PlacementService
from omdiscd.power.service import KeepAwake
from omdiscd.services.administration import Administration
from omdiscd.services.cache_upkeep import CacheUpkeep
from omdiscd.services.closed_ports import ClosedPorts
from omdiscd.services.cluster_files import ClusterFiles
from omdiscd.services.cluster_verbs import ClusterVerbs
from omdiscd.services.kept_digests import KeptDigests
from omdiscd.services.node_directory import NodeDirectory
from omdiscd.services.refused_users import RefusedUsers
from omdiscd.services.users_elsewhere import UsersElsewhere
from omdiscd.wire.header import BOOT_ID_BYTES
from omdiscd.wire.messages import Announce
from omdiscd.wire.seal import Opener, Sealer
from omprotocol.certificates import Identity, server_context
from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.node_names import announced_name
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

ANY_ADDRESS = "0.0.0.0"
STARTING_S = scaled(20.0)
"""How long all servers together may take to be ready."""
LEAVING_S = scaled(20.0)
"""The timeout for shutdown, after which the daemon exits anyway. Shims and other processes are not affected."""


class Leaving(Exception):
    """The daemon was asked to end."""


class Daemon:
    """One run of the daemon; a reload with changed settings creates a new `Daemon` in the same process.

    `reread` returns the settings on disk, or raises MosixError.
    """

    def __init__(self, settings: DaemonSettings, paths: Paths, reread: Callable[[], DaemonSettings]) -> None:
        """Put the parts together. Raises MosixError when the network of the settings cannot be used."""
        config, key, network = settings.config, settings.key, settings.config.network
        found = present_interfaces(settings.interfaces, network.address)
        if not found:
            raise _no_address(settings.interfaces)
        number, found = settings.numbering.own(found)
        profile, problems = _own_profile(config, paths)
        for problem in problems:
            log.error("node.cannot_migrate", extra={"why": problem})
        node_key = load_node_key(paths.state_dir)
        boot_id = os.urandom(BOOT_ID_BYTES)
        known = (*(int(IPv4Address(seed)) for seed in network.seeds), *settings.numbering.seeds(number))
        self.discovery = Discovery(
            number,
            boot_id,
            _announcement(config, found, profile, node_key.node_id if node_key else ""),
            settings.numbering.number_of,
            SystemRandom(),
            time.monotonic(),
            timings=_timings(config),
            seeds=tuple((address, network.gossip_port) for address in known),
            uses_multicast=network.multicast,
        )
        address = str(IPv4Address(found[0].address))
        self.node = ThisNode(self.discovery, Identity.create(key, number), address, config, paths)
        self.node.known = load_known_nodes(paths.state_dir, key)
        self.membership = Membership(
            self.discovery,
            Sealer(key, network.label, number, boot_id),
            Opener(key, network.label),
            lambda: present_interfaces(settings.interfaces, network.address),
            config.membership.period_s,
            self._member_changed,
        )
        self.verbs = Registry()
        self.peer_verbs = PeerRegistry()
        self.control = ControlServer(paths.control_socket, self.verbs, admin_group_id())
        context = server_context(self.node.identity)
        self.peers = PeerServer(network.address or ANY_ADDRESS, network.peer_port, context, self.peer_verbs)
        serves_mfs = section(config.mfs, FilesForm, paths.config_file, "mfs").enabled
        self.services: list[Service] = [
            remembering := Remembering(self.node, self.discovery, key, self._restart),
            Roaming(self.node, settings, reread, self._restart),
            ClusterVerbs(self.node, self.membership, self.peers, self.control, settings),
            administration := Administration(self.node, migration := Migration(self.node)),
            migration,
            Checkpoints(self.node, migration),
            UsersElsewhere(self.node),
            recorder := ActivityRecorder(administration.service, migration),
            refused := RefusedUsers(self.node, migration.refusal_of_user),
            closed := ClosedPorts(
                self.node, migration.guest_ports, lambda: serves_mfs and not administration.service.settings.nomfs
            ),
            directory := NodeDirectory(self.node, migration, migration.obstacle_to_any, recorder, refused, closed),
            Inviting(self.node, settings, migration.guest_ports),
            joining := Joining(self.node, settings, Restart(reread, self._restart)),
            Removing(self.node, settings, node_key, remembering.store_for, self._restart),
            granting := Granting(self.node, key, node_key),
        ]
        self.membership.has_retired_key = granting.hear
        administration.service.find_node = directory.find
        migration.refuse_guests_when(administration.refusal_of_guests)
        migration.refuse_guests_when(joining.refusal_of_guests)
        migration.refuse_guests_when(lambda: next(iter(missing_devices()), None))
        migration.stay_home_while(lambda: administration.service.settings.stopped or joining.is_under_way)
        form = section(config.balancing, BalancingForm, paths.config_file, "balancing")
        balancing = Balancing(self.node, administration, migration, form)
        administration.service.use_load(balancing)
        balancing.refusals_of_user = refused.reasons
        directory.why_jobs_stay = balancing.why_jobs_stay
        administration.service.nodes.hear_from(balancing.heard)
        administration.service.nodes.processors = lambda: balancing.core.settings.cpus
        moves = MoveLog(self.node, lambda node: heard.moves if (heard := balancing.heard(node)) else None)
        migration.on_moved(moves.note)
        migration.on_moved(administration.service.processes.has_moved)
        balancing.count_moves_by(lambda: moves.count)
        balancing.announce_by(self.membership.gossip_to)
        files = ClusterFiles(self.node, administration.service, migration.service.shims)
        self.services += [balancing, moves, files, accounting := Accounting(self.node, migration)]
        self.services += [KeptDigests(paths), CacheUpkeep(self.node), Debuggers(migration)]
        accounting.on_loss(recorder.note_loss)
        self.services.append(placement := PlacementService(self.node, administration, migration, balancing, form))
        placement.on_start(recorder.note_start)
        self.services.append(timeline := JobTimeline(migration, self.node.boot_id))
        placement.note_stays = timeline.note
        self.services.append(Following(self.node.number, migration, balancing, placement))
        self.services.append(KeepAwake(self.node.number, migration, form.keep_awake))
        self.services.append(placed_use := PlacedUse(self.node, migration))
        administration.service.processes.placed_use = placed_use.on_hosts
        administration.service.processes.paused = migration.holds.pids
        admin = administration.service
        self.services.append(
            Doctor(
                self.node,
                self.membership,
                migration,
                closed,
                settings,
                reread,
                lambda: admin.settings,
                balancing.why_jobs_stay,
            )
        )
        self._directory = directory
        self._settings = settings
        self._reread = reread
        self._stop = asyncio.Event()
        self._hangup = asyncio.Event()
        self._will_restart = False

    def register_verbs(self) -> None:
        """Fill both registries. `run` does this first."""
        self.verbs.add("reload", self._reload_verb, "admin")
        for service in self.services:
            service.register(self.verbs, self.peer_verbs)

    async def run(self, on_ready: Callable[[], None]) -> bool:
        """Serve until told to stop, then leave the cluster. Returns True if the daemon is to restart.

        `on_ready` is called once everything serves. Raises AddressChanged, MosixError, OSError.
        """
        self.register_verbs()
        network = self.node.config.network
        ports = {"discovery": network.discovery_port, "gossip": network.gossip_port}
        take = self.membership.take
        sockets = DatagramSockets(network.group, ports, network.multicast_ttl, take, network.multicast)
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._hangup.set)
        loop.add_signal_handler(signal.SIGUSR1, _toggle_debug)
        try:
            async with asyncio.TaskGroup() as group:
                await self._start(group, sockets)
                on_ready()
                group.create_task(_feed_watchdog(), name="watchdog")
                group.create_task(self._reload_on_hangup(), name="reload")
                await self._stop.wait()
                notify_leaving(is_to_return=self._will_restart)
                self.membership.leave()
                loop.call_later(LEAVING_S, _give_up)
                raise Leaving
        except* Leaving:
            log.info("daemon.exiting")
        finally:
            sockets.close()
        return self._will_restart

    async def _start(self, group: asyncio.TaskGroup, sockets: DatagramSockets) -> None:
        ready = [asyncio.Event() for _ in range(3)]
        group.create_task(self.membership.run(sockets, ready[0]), name="membership")
        group.create_task(self.control.run(ready[1]), name="control")
        group.create_task(self.peers.run(ready[2]), name="peers")
        async with asyncio.timeout(STARTING_S):
            for event in ready:
                await event.wait()
        for service in self.services:
            group.create_task(service.run(), name=type(service).__name__)

    def _member_changed(self, member: Member, before: MemberState | None) -> None:
        view = view_of(member, time.monotonic())
        for service in self.services:
            try:
                service.on_member_change(view, before.value if before else None)
            except Exception:
                log.exception("daemon.service_failed", extra={"service": type(service).__name__})

    async def _reload(self) -> bool:
        """Reread the settings and the node's profile. If they changed, restart and return True. Raises MosixError."""
        self.control.admin_gid = await asyncio.to_thread(admin_group_id)
        try:
            settings = await asyncio.to_thread(self._reread)  # resolves host names
        except MosixError as error:
            self._directory.reload_error = error.message
            raise
        self._directory.reload_error = ""
        profile, _ = await asyncio.to_thread(_own_profile, settings.config, self.node.paths)
        if settings == self._settings and profile == self.node.profile_of(self.node.number):
            return False
        self._restart()
        return True

    def _restart(self) -> None:
        """Restart the daemon, unless it has been told to stop."""
        if not self._stop.is_set():
            self._will_restart = True
            self._stop.set()

    async def _reload_on_hangup(self) -> None:
        while await self._hangup.wait():
            self._hangup.clear()
            try:
                log.info("daemon.reloaded", extra={"changed": await self._reload()})
            except MosixError as error:
                log.error("daemon.reload_failed", extra={"error": error.message})

    async def _reload_verb(self, _caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"changed": await self._reload()}


def _own_profile(config: Config, paths: Paths) -> tuple[Profile, list[str]]:
    profile, problems = read_own_profile()
    form = section(config.migration, MigrationForm, paths.config_file, "migration")
    return msgspec.structs.replace(profile, catches_sigill=form.unequal_processors), problems


def _announcement(config: Config, found: list[Interface], profile: Profile, node_id: str) -> Announce:
    return Announce(
        addresses=tuple(interface.address for interface in found),
        gossip_port=config.network.gossip_port,
        peer_port=config.network.peer_port,
        name=announced_name(socket.gethostname()),
        version=__version__,
        incarnation=0,
        active_ms=0,
        profile=encode_profile(profile),
        node_id=bytes.fromhex(node_id),
    )


def _timings(config: Config) -> Timings:
    given = config.membership
    return Timings(
        period_s=given.period_s,
        announce_s=given.announce_s,
        joining_s=given.joining_s,
        silent_periods=given.silent_periods,
        probe_periods=given.probe_periods,
        suspicion_min_periods=given.suspicion_min_periods,
        suspicion_max_periods=given.suspicion_max_periods,
    )


def _no_address(interfaces: tuple[str, ...]) -> MosixError:
    known = {name for _index, name in socket.if_nameindex()}
    missing = [name for name in interfaces if name not in known]
    if missing:
        why = f"there is no interface {', '.join(missing)} on this machine"
    else:
        why = f"{', '.join(interfaces)} is down or has no IPv4 address"
    message = f"Unable to initialize network: {why}. Exiting."
    return MosixError("no-address", message, EXIT_FAILED)


def _toggle_debug() -> None:
    log.info("daemon.debug", extra={"debug": logs.toggle_debug()})


def _give_up() -> None:
    log.critical("daemon.stuck")
    os._exit(EXIT_FAILED)


async def _feed_watchdog() -> None:
    period_s = watchdog_period_s()
    while period_s is not None:
        notify("WATCHDOG=1")
        await asyncio.sleep(period_s)
