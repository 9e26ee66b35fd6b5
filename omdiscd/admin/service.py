"""The administration of one node: settings, node facts, process settings and evacuation.

Every administrative change goes through here, whether it comes from the control socket, the hpc tree or another node.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from migrated.daemon.refusal import refusal
from omdiscd.admin import process_facts
from omdiscd.admin.evacuation import Evacuation, nobody_listens
from omdiscd.admin.interfaces import ClusterView, LoadSource, MigrationControl, MoveTarget
from omdiscd.admin.machine import RunQueueLoad, measured_speed
from omdiscd.admin.nodes import NodeQueries, no_response, not_configured
from omdiscd.admin.placement import Placement
from omdiscd.admin.processes import ProcessSettings
from omdiscd.admin.store import load_settings, save_settings, sync_settings
from omdiscd.configuration.openmosix_config import OpenmosixConfig, apply_to
from omdiscd.core import admin
from omprotocol.errors import EXIT_FAILED, EXIT_NOT_FOUND, MosixError
from omprotocol.peer import Progress
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)

SAMPLE_S = 1.0
_LOG_MESSAGES = {
    ("stay", True): "automatic process-migration from this node disabled",
    ("stay", False): "automatic process-migration from this node re-enabled",
    ("lstay", True): "auto-migration of local-processes disabled",
    ("lstay", False): "auto-migration of local-processes re-enabled",
    ("block", True): "this node will not accept further guest-processes",
    ("block", False): "guest-processes now accepted again",
    ("quiet", True): "load is no longer reported",
    ("quiet", False): "load is reported again",
    ("nomfs", True): "MFS service off",
    ("nomfs", False): "MFS service on",
    ("drain", True): "draining: guests leave and none are accepted",
    ("drain", False): "no longer draining",
    ("stopped", True): "openMosix is stopped on this node",
    ("stopped", False): "openMosix is started on this node",
}


class AdminService:
    """Administration of this node. `run` must be running while `expel`, `bring` or `drain` are used."""

    def __init__(
        self,
        state_dir: Path,
        cluster: ClusterView,
        migration: MigrationControl,
        load: LoadSource | None = None,
        speed: int | None = None,
    ) -> None:
        self.cluster = cluster
        self.migration = migration
        self.measured_speed = measured_speed() if speed is None else speed
        self._state_dir = state_dir
        self._settings = load_settings(state_dir)
        self._needs_sync = asyncio.Event()
        self._load: LoadSource = load if load is not None else RunQueueLoad()
        self._clear_listeners: list[Callable[[int], None]] = []
        self._listeners: list[Callable[[admin.AdminSettings], None]] = []
        self._end_files: Callable[[], None] | None = None
        self._tasks: asyncio.TaskGroup | None = None
        self.nodes = NodeQueries(cluster, self._load, lambda: self.settings, self.measured_speed)
        self.processes = ProcessSettings(migration, state_dir)
        self.placement = Placement(migration)
        self.find_node: Callable[[str], int] = _no_names
        """Returns the number of the node with an address or a host name. Raises MosixError."""
        self._evacuation = Evacuation(migration, self._spawn, lambda: cluster.own_node)

    @property
    def settings(self) -> admin.AdminSettings:
        """Settings in force."""
        return admin.in_force(self._settings)

    def start_with(self, config: OpenmosixConfig) -> None:
        """Apply openmosix.config on top of the stored settings, at daemon start."""
        self._settings = apply_to(self._settings, config)

    def use_load(self, load: LoadSource) -> None:
        """Replace the source of this node's load."""
        self._load = load
        self.nodes.use_load(load)

    @property
    def speed(self) -> int:
        """Speed of this node in openMosix units."""
        return admin.shown_speed(self._settings, self.measured_speed)

    def speed_is(self, measured: int) -> None:
        """Set the measured speed and notify the listeners."""
        self.measured_speed = self.nodes.measured_speed = measured
        for listener in self._listeners:
            listener(self.settings)

    def on_change(self, listener: Callable[[admin.AdminSettings], None]) -> None:
        """Call `listener` after every change of settings."""
        self._listeners.append(listener)

    def change(self, name: str, value: object) -> bool:
        """Set and store one value. Returns True if it already had that value. Raises MosixError."""
        return self._accept(admin.change(self._settings, name, value), name)

    def change_decay(self, interval_s: object, slow: object, fast: object) -> bool:
        """Set the decay parameters. Returns True if they already had these values. Raises MosixError."""
        return self._accept(admin.change_decay(self._settings, interval_s, slow, fast), "setdecay")

    async def expel(self, progress: Progress = nobody_listens) -> int:
        """Set `block`, send all guests home and return how many left. Raises MosixError if any remain."""
        self.change("block", True)
        gone = await self._evacuation.expel(progress)
        log.info("all guests evacuated and no further guests allowed in")
        return gone

    async def bring(self, progress: Progress = nobody_listens) -> int:
        """Set `lstay` and bring this node's processes home. Raises MosixError if any remain away."""
        self.change("lstay", True)
        home = await self._evacuation.bring(progress)
        log.info("all local processes brought home and will not auto-migrate away")
        return home

    async def drain(self, progress: Progress = nobody_listens) -> int:
        """Like `expel`, but sets `drain`, which lasts until `undrain`. Raises MosixError if any guests remain."""
        self.change("drain", True)
        return await self._evacuation.expel(progress)

    async def stop(self, progress: Progress = nobody_listens) -> int:
        """Take no part in the cluster until `stopped` is unset: expel the guests and bring processes home.

        Returns how many moved. Raises MosixError if some could not move; the node is stopped even then.
        """
        self.change("stopped", True)
        return await self._evacuation.expel(progress) + await self._evacuation.bring(progress)

    async def check_move(self, pid: int, to: MoveTarget) -> None:
        """Raise MosixError for failures known in advance: `unmovable`, `no-such-node`, `no-such-process`."""
        process_facts.read_stat(pid)
        self._check_destination(to)
        if to != "home" and (reasons := await self.processes.reasons(pid)):
            raise await self.migration.read(partial(refusal, pid, reasons, EXIT_FAILED))

    def start_move(self, pid: int, to: MoveTarget) -> None:
        """Start moving a local process in the background; the result is logged."""

        async def move() -> None:
            await self.migration.move(pid, to, nobody_listens)

        self._spawn(_log_error(move(), pid))

    def start_move_of_guest(self, pid: int, to: MoveTarget) -> None:
        """Start moving a guest in the background; the result is logged. Raises MosixError."""
        self._check_destination(to)
        if all(guest.pid != pid for guest in self.migration.guests()):
            raise MosixError("no-such-process", f"No guest with PID {pid} is here.", EXIT_NOT_FOUND)
        self._spawn(_log_error(self.migration.send_guest(pid, to), pid))

    def start_placement(self, pid: int, to: MoveTarget) -> None:
        """Move the process once it has exec'd its program. Raises MosixError for a node that is not there."""
        self._check_destination(to)
        if isinstance(to, int) and not self.cluster.is_up(to):
            raise no_response(to)
        who = process_facts.read_stat(pid).identity
        # Read the image now: the process may exec as soon as it gets our answer.
        self._spawn(self.placement.begin(who, process_facts.image(pid), to))

    def clear_statistics(self, pid: int) -> None:
        """Forget what is known of the CPU use and I/O of a process."""
        for listener in self._clear_listeners:
            listener(pid)

    def on_clear(self, listener: Callable[[int], None]) -> None:
        """Call `listener` with the PID whenever a process's statistics are cleared."""
        self._clear_listeners.append(listener)

    def end_file_connections(self) -> None:
        """Close all MFS connections to this node; clients may reconnect. Raises MosixError without MFS."""
        if self._end_files is None:
            raise MosixError("no-mfs", "This node serves no files over MFS.", EXIT_FAILED)
        self._end_files()

    def end_files_with(self, end: Callable[[], None]) -> None:
        """Set the function that `end_file_connections` calls."""
        self._end_files = end

    async def run(self, ready: asyncio.Event | None = None) -> None:
        """Sample load and keep process settings, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            tasks.create_task(self._sample(), name="admin load")
            tasks.create_task(self._sync_changes(), name="admin store")
            tasks.create_task(self.processes.run(), name="admin processes")
            if ready is not None:
                ready.set()

    async def _sync_changes(self) -> None:
        while await self._needs_sync.wait():
            self._needs_sync.clear()
            try:
                await asyncio.to_thread(sync_settings, self._state_dir)
            except OSError as error:
                log.warning("admin.store_not_synced", extra={"path": str(self._state_dir), "error": str(error)})

    async def _sample(self) -> None:
        while True:
            self._load.sample(self.speed)
            await next_beat(SAMPLE_S)

    def _spawn(self, work: Awaitable[None]) -> asyncio.Task[None]:
        if self._tasks is None:
            raise RuntimeError("administration is not running")

        async def owned() -> None:
            try:
                await work
            except Exception:  # a request's failure must not reach the task group, which would stop the daemon
                log.exception("admin.move_failed")

        return self._tasks.create_task(owned(), name="admin move")

    def _check_destination(self, to: MoveTarget) -> None:
        if isinstance(to, int) and self.cluster.address_of(to) is None:
            raise not_configured(to)

    def _accept(self, change: admin.Change, name: str) -> bool:
        if change.already:
            return True
        try:
            save_settings(self._state_dir, change.settings)
        except OSError as error:
            message = f"{name}: could not be stored below {self._state_dir} ({error.strerror}); nothing changed"
            raise MosixError("not-stored", message, EXIT_FAILED) from None
        self._needs_sync.set()
        self._settings = change.settings
        log_message = _LOG_MESSAGES.get((name, bool(getattr(change.settings, name, None))))
        log.info(log_message or f"{name} changed")
        if name in ("overheads", "mfscosts"):
            log.warning("%s is stored, but has no effect: the balancer measures what a move costs", name)
        for listener in self._listeners:
            listener(self.settings)
        return False


def _no_names(text: str) -> int:
    raise MosixError("no-such-node", f"No node is called {text[:64]}.", EXIT_NOT_FOUND)


async def _log_error(move: Awaitable[object], pid: int) -> None:
    try:
        await move
    except MosixError as error:
        log.warning("process %d was not moved: %s", pid, error.message)
