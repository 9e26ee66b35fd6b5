"""Dumps a guest by CRIU inside its jail, and writes the images and pages to a sink.  The body is not harmed."""

import abc
import asyncio
import contextlib
import secrets
import shutil
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from migrated.core.page_runs import Run
from migrated.core.refusals import listed
from migrated.criu.stalled_dump import continue_helpers, kill_when_harmless, tracer_of
from migrated.guest.freeze import freeze_for_dump, freeze_jail
from migrated.guest.migrate_in import in_background
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.images.image import read_images
from migrated.jail.messages import (
    DumpBody,
)
from migrated.linux.procfs import file_position
from migrated.memory.check import flag_reasons
from migrated.probe.fds import external_name
from migrated.probe.progress import Stalled, unless_stalled
from migrated.probe.same_files import list_files
from migrated.probe.sched_attributes import read_attributes
from migrated.probe.status import personality_of
from migrated.probe.thread_activity import until_asleep
from migrated.probe.timed_waits import Wait
from migrated.ptrace.short_transfers import prepare_resume
from migrated.registry.refresh_images import refresh_images
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Departure
from migrated.wire.messages import Dumped

_POLL_S = 0.5
_TCP_LISTEN = "0A"


class PageRoute(NamedTuple):
    """Where CRIU puts the pages.

    `page_server`: a socket that leads to a page server; the dump closes it.  `unscanned`: if not None, private memory
    is left in the tree for the sink to read, and CRIU skips these ranges (see DumpRequest).
    """

    page_server: socket.socket
    unscanned: dict[int, list[Run]] | None = None


class SaveSink(abc.ABC):
    """Where one dump goes.  The methods are called in this order."""

    def check(self) -> None:
        """Raise Stays if the tree, which still runs, is of no use at this destination."""
        return

    @abc.abstractmethod
    def taking_pages(self, images: Path, dumped: Dumped) -> contextlib.AbstractAsyncContextManager[PageRoute]:
        """Encloses CRIU's run.  Afterwards the sink may edit the directory `images`, and add to `dumped`."""

    @abc.abstractmethod
    async def write_images(self, images: Mapping[str, bytes]) -> None:
        """Take the finished images, by file name.  They hold no pages."""

    def close(self) -> None:
        """The tree is about to run again: stop reading its memory."""
        return


class GuestDump:
    """One dump of the guest into `sink`."""

    def __init__(self, guest: GuestState, calls: GuestCalls, sink: SaveSink) -> None:
        self._guest = guest
        self._calls = calls
        self._sink = sink
        # A new directory, so that late results of an earlier attempt are not mistaken for this one's.
        self._images = guest.directory / "jail" / f"dump-{secrets.token_hex(4)}"
        self._waits: list[Wait] | None = None

    async def save(self) -> Dumped:
        """Freeze and dump the tree, which stays frozen.  The sink may still be reading its memory.

        Raises Stays, MosixError, OSError, TimeoutError, ValueError.
        """
        guest, jail = self._guest, self._guest.jail
        await self._calls.settle()
        self._sink.check()
        self._waits, lasting = await freeze_for_dump(guest, self._calls)
        if why := listed(flag_reasons(jail.pids())) or lasting:
            raise Stays(why)
        await guest.frozen()
        if guest.tracing is not None:
            guest.tracing.detach_frozen(guest.pids())
            await freeze_jail(jail, self._calls)
        answer = Dumped(keys={}, unread={}, offsets={})
        departure = Departure(guest.pids(), answer, images_dir=str(self._images))
        await guest.detach(departure)
        departure.host_pids = jail.host_pids()
        answer.keys = guest.relays.keys()
        async with guest.saving(departure):
            until_asleep(jail.pids())
            # Just after the dump a stop is not visible.
            answer.attributes = read_attributes(jail.pids(), guest.affinities)
            async with self._sink.taking_pages(self._images, answer) as route:
                await self._run_criu(route, answer.keys)
        refresh_images(self._images, jail.pids(), self._waits)
        pids = set(jail.pids())
        living = {inner: pid for inner, pid in departure.host_pids.items() if pid in pids}
        files = list_files(living, guest.jail.init_pid)
        await self._sink.write_images(read_images(self._images) | files)
        answer.offsets, answer.personality = offsets_of(guest.body), personality_of(guest.body)
        return answer

    def undo(self) -> None:
        """After `save`, however it has ended: prepare the body to resume when it is thawed."""
        self._sink.close()
        if self._waits is not None:
            prepare_resume(self._guest.jail.pids(), self._guest.jail, self._waits)
        shutil.rmtree(self._images, ignore_errors=True)

    async def _run_criu(self, route: PageRoute, keys: dict[int, str]) -> None:
        guest, name = self._guest, self._images.name
        with route.page_server as pages:
            external = [one for key in keys.values() if (one := external_name(key))]
            self._calls.accept()  # CRIU maps its parasite with a system call that is intercepted
            guest.jail.request(DumpBody(name, external, unscanned=route.unscanned), [pages.fileno()])
        async with in_background(guest.events.dumped(name)) as dumping:
            try:
                async with unless_stalled(guest.work):
                    await guest.at("guest-dumping")
                    await asyncio.shield(dumping)
            except Stalled:
                await continue_helpers(dumping, guest.helpers(), guest.work)
                await self._end_criu()
                raise

    async def _end_criu(self) -> None:
        """Return when no CRIU holds the tree, which is then frozen, or when home has given the guest up."""
        guest = self._guest
        while (criu := tracer_of(guest.pids())) in guest.helpers() and not guest.link.is_closed:
            if not _has_connections(guest.body):
                self._waits = None  # the main threads go on in the parasite, which has their registers
                await kill_when_harmless(lambda: [criu], guest.pids(), guest.jail.hold)
                return
            await asyncio.sleep(_POLL_S)


def _has_connections(pid: int) -> bool:
    """Whether the network namespace of the process has a TCP socket that does not listen."""
    tables = (path.read_text().splitlines()[1:] for path in Path(f"/proc/{pid}/net").glob("tcp*"))
    return any(line.split()[3] != _TCP_LISTEN for table in tables for line in table)


def offsets_of(pid: int) -> dict[str, int]:
    """The position of every open descriptor, by number."""
    offsets: dict[str, int] = {}
    for entry in Path(f"/proc/{pid}/fdinfo").iterdir():
        with contextlib.suppress(OSError, ValueError, IndexError):
            offsets[entry.name] = file_position(pid, entry.name)
    return offsets
