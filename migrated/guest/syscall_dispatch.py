"""The calls of the guest that are heard before this node's kernel acts on them, and who answers which.

What has been taken up must be answered before anybody may be stopped for a move: `settle` sees to that.  A signal would
be sent again at the next place otherwise, and a thread cannot be stopped while it waits.  Calls that are held for a
recall are the exception: they are restarted when the jail freezes.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import select
from collections.abc import Callable
from pathlib import Path

from migrated.core.devices import KnownDevices
from migrated.core.errors import ProcessGone
from migrated.guest.hpc_mount import GuestHpc
from migrated.guest.listen_hook import tell_listening
from migrated.guest.recalls import GuestRecalls
from migrated.guest.relays import GuestRelays
from migrated.jail.jail import Jail
from migrated.linux.seccomp_notify import (
    BIND,
    FSTATFS,
    LISTEN,
    OPEN,
    OPENAT,
    RECALLING,
    STATS,
    WATCH,
    HeardCall,
    answer,
    next_call,
)
from migrated.probe.maps import read_status
from migrated.resources.files.fstatfs_emulation import ToldFileSystems
from migrated.resources.files.stat_emulation import ToldDevices
from migrated.resources.inet.bind_emulation import ToldPorts
from migrated.resources.inet.guest import GuestNetwork
from migrated.resources.inotify.guest import GuestWatches
from migrated.resources.tasks.kill_emulation import SentSignals
from migrated.resources.unix.bind_emulation import ToldBindings
from migrated.wire.messages import AnyMessage
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_SETTLE_S = scaled(5.0)
_READ_S = scaled(0.5)
_LOOK_S = 0.001


class GuestCalls:
    """For one guest, which has these `relays`.  Needs a running loop from `listen` on."""

    def __init__(self, post: Callable[[AnyMessage], None], network: GuestNetwork, watches: GuestWatches) -> None:
        self._listener = -1
        self.signals = SentSignals(post)
        self.recalls = GuestRecalls(post)
        self._hpc = GuestHpc(self.recalls.enter_hpc)
        self.file_systems = ToldFileSystems()
        self.devices = ToldDevices()
        self.bindings = ToldBindings()
        self._ports = ToldPorts(network)
        self._family: Callable[[], list[int]] = list
        self.relays = GuestRelays()
        self._network = network
        self._watches = watches
        self._has_homes_files = False

    def listen(self, listener: int, jail: Jail) -> None:
        """Own the listener, and deal with what is heard."""
        self._listener = listener
        self._family = jail.family
        self.bindings.is_at_home = jail.spec.root == "local"
        self._has_homes_files = jail.spec.root == "mfs"
        self.signals.begin(listener, jail)
        self.go_on()

    async def cover_hpc(self, jail: Jail, path: Path) -> None:
        """Have the guest recalled when it enters the hpc tree, which home does not export."""
        if jail.spec.root == "mfs":
            try:
                await self._hpc.mount(jail.init_pid, path)
            except OSError as error:  # the guest finds no tree then
                _log.info("guest.hpc_not_covered", extra={"pid": jail.spec.pid, "why": str(error)})

    def begin_recalls(self) -> None:
        """The guest is about to run, and its home shim understands recalls."""
        if self._listener >= 0:
            self.recalls.begin(self._listener, self._family, has_remote_files=self._has_homes_files)

    def go_on(self) -> None:
        """Take up what waits.  Idempotent."""
        if self._listener >= 0:
            asyncio.get_running_loop().add_reader(self._listener, self._hear)

    async def settle(self, *, reads: bool = False) -> None:
        """Take up nothing more, and wait for all answers.  Raises TimeoutError, OSError; if the guest is to run on,
        `go_on` must follow.

        `reads`: home says nothing more, and the guest gets a moment to read the datagrams it has got, which could not
        be put back into its own socket there.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_READ_S):
                while reads and self.relays.has_unread_datagrams():
                    await asyncio.sleep(_LOOK_S)
        if self._listener >= 0:
            asyncio.get_running_loop().remove_reader(self._listener)
        async with asyncio.timeout(_SETTLE_S):
            parts = self.signals, self.file_systems, self.devices, self.bindings, self._ports, self._watches
            while any(one.is_busy for one in (*parts, self.recalls)) or self.relays.new_fifos.is_busy:
                await asyncio.sleep(_LOOK_S)

    async def serve_for(self, seconds: float) -> None:
        """After `settle`: answer calls for a moment more.  A parent in vfork(2) waits for its child's execve(2)."""
        self.go_on()
        await asyncio.sleep(seconds)
        await self.settle()

    async def leave(self, jail: Jail) -> KnownDevices | None:
        """The guest stands still for a move: bring home up to date; the devices that it must go on seeing."""
        await self._watches.catch_up()
        return self.devices.known(jail)

    def close(self) -> None:
        """The guest has ended.  Idempotent."""
        if self._listener >= 0:
            asyncio.get_running_loop().remove_reader(self._listener)
            os.close(self._listener)
            self._listener = -1
        self.recalls.end()
        self._hpc.close()
        self.devices.close()

    def _hear(self) -> None:
        call = next_call(self._listener)
        if call is not None:
            self._deal_with(call)
        elif any(event & select.POLLHUP for _, event in _poll(self._listener)):
            self.close()

    def _deal_with(self, call: HeardCall) -> None:
        try:
            if call.number == FSTATFS:
                self.file_systems.take(self._listener, call)
            elif call.number == BIND:
                family = self._family()
                if not self._ports.take(self._listener, call, family):
                    self.bindings.take(self._listener, call, family, self.relays.datagrams)
            elif call.number == LISTEN:
                tell_listening(self._family, self.relays, self._network, call)
                answer(self._listener, call, None)
            elif call.number == WATCH:
                if self._has_homes_files and int(read_status(call.tid)["Tgid"]) in self._family():  # not CRIU
                    self._watches.take(self._listener, call)
                else:
                    answer(self._listener, call, None)
            elif call.number in (OPEN, OPENAT):
                self.relays.new_fifos.take(self._listener, call, self._family())
            elif call.number in RECALLING:
                self.recalls.take(self._listener, call)
            elif call.number in STATS:
                self.devices.take(self._listener, call)
            else:
                self.signals.take(call)
        except (ProcessGone, ProcessLookupError):
            answer(self._listener, call, None)


def _poll(fd: int) -> list[tuple[int, int]]:
    poll = select.poll()
    poll.register(fd, 0)
    return poll.poll(0)
