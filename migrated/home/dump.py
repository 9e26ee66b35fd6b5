"""The CRIU dump of a frozen process tree at home, which runs while the host builds the jail."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

from migrated.criu.dump import DumpRequest
from migrated.criu.prefork import PreforkedHelper
from migrated.home.remote_session import clear_directory
from migrated.home.send_memory import dump_leaving_memory, dump_with_memory
from migrated.home.state import HomeState, HostSession
from migrated.home.stopped_tasks import after_dump, stopped_of
from migrated.images.image import read_images
from migrated.images.processes import is_stopped, pending_signals, signal_number
from migrated.memory.last_pass import LastPass
from migrated.probe.same_files import list_files
from migrated.ptrace.freezer import Freezer
from migrated.registry.refresh_images import refresh_images
from omprotocol.timeouts import scaled

DUMP_TIMEOUT_S: Final = scaled(10)
Dump = asyncio.Task[dict[str, bytes]]
"""A running dump.  Its result: the images without pages."""


@contextlib.asynccontextmanager
async def dumping(
    home: HomeState, session: HostSession, freezer: Freezer, helper: PreforkedHelper, last_pass: LastPass
) -> AsyncIterator[Dump]:
    """Run the dump in the background.  Leaving the context always waits for it: CRIU needs the tree to stay frozen."""
    dump = asyncio.create_task(_dump(home, session, freezer, helper, last_pass), name="dump")
    try:
        yield dump
    finally:
        await asyncio.gather(dump, return_exceptions=True)


async def _dump(
    home: HomeState, session: HostSession, freezer: Freezer, helper: PreforkedHelper, last_pass: LastPass
) -> dict[str, bytes]:
    images = home.work_dir / "images"
    clear_directory(images)
    images.mkdir(mode=0o700, parents=True)
    request = DumpRequest(
        pid=home.pid,
        images_dir=str(images),
        freeze_cgroup=str(freezer.path),
        external=[relay.descriptor.external for relay in home.relays.relays if relay.descriptor.external],
        hold_fds=[home.lock.fd, *(one.lock.fd for one in home.descendants.members.values())],
        timeout_s=DUMP_TIMEOUT_S,
    )
    try:
        with contextlib.ExitStack() as held:
            for kind in home.kinds:
                held.enter_context(kind.dumping(request))
            if session.streamed:
                await dump_leaving_memory(home, session, request, helper, last_pass)
            else:
                await dump_with_memory(home, session, request, helper)
        refresh_images(images, [one.facts.pid for one in home.tree.all_processes], home.record.waits)
        home.descendants.read_images(images)
        home.signals_in_image = [signal_number(info) for info in pending_signals(str(images), home.pid)]
        home.stopped_in_image = {pid for pid in (home.pid, *home.descendants.members) if is_stopped(str(images), pid)}
        files = list_files({one.facts.pid: one.facts.pid for one in home.tree.all_processes})
        return read_images(images) | files
    finally:
        after_dump(stopped_of(home))
        clear_directory(images)
