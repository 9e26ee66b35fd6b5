"""The CRIU dump of a frozen tree at home.  The pages go to a sink, and the tree stays frozen and able to run."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

from migrated.criu.dump import DumpRequest, run_dump
from migrated.criu.error import CriuError
from migrated.criu.prefork import PreforkedHelper
from migrated.criu.stalled_dump import continue_helpers, kill_when_harmless
from migrated.home.remote_session import clear_directory
from migrated.home.state import HomeState
from migrated.home.stopped_tasks import after_dump, stopped_of
from migrated.images.image import read_images
from migrated.images.processes import is_stopped, pending_signals, signal_number
from migrated.probe.progress import Gauge, HelperWork, Stalled, unless_stalled
from migrated.probe.same_files import list_files
from migrated.probe.status import children_or_empty
from migrated.ptrace.freezer import Freezer
from migrated.registry.refresh_images import refresh_images
from migrated.resources.interface.home_side import HomeDump, Images
from omprotocol.timeouts import scaled

DUMP_TIMEOUT_S: Final = scaled(10)
RunDump = Callable[[], Coroutine[Any, Any, object]]

_log = logging.getLogger(__name__)


class DumpSink(Protocol):
    """Where the memory of a dump goes."""

    async def receive(self, request: DumpRequest, run: RunDump) -> None:
        """Direct the pages of `request` to this sink, and have `run` make the dump.  Raises MosixError, OSError."""


def dump_request(home: HomeState, freezer: Freezer) -> DumpRequest:
    """The request to dump the tree in `freezer`, without the options of the kinds and of the sink."""
    return DumpRequest(
        pid=home.pid,
        images_dir=str(home.work_dir / "images"),
        freeze_cgroup=str(freezer.path),
        external=[relay.descriptor.external for relay in home.relays.relays if relay.descriptor.external],
        hold_fds=[home.lock.fd, *(one.lock.fd for one in home.originals.descendants.members.values())],
        timeout_s=DUMP_TIMEOUT_S,
    )


async def dump_tree(home: HomeState, dump: HomeDump, helper: PreforkedHelper, sink: DumpSink, taking: Gauge) -> Images:
    """Dump the tree, and return its images without the pages.  `taking`: the progress of the sink.

    Raises MosixError, OSError, ValueError.
    """
    images = Path(dump.request.images_dir)
    clear_directory(images)
    images.mkdir(mode=0o700, parents=True)
    try:
        with contextlib.ExitStack() as held:
            for condition in dump.conditions:
                held.enter_context(condition)
            await sink.receive(dump.request, partial(_run, home, dump.request, helper, taking))
        refresh_images(images, [one.facts.pid for one in home.tree.all_processes], home.record.waits)
        home.originals.descendants.read_images(images)
        home.description.signals_in_image = [signal_number(info) for info in pending_signals(str(images), home.pid)]
        home.description.stopped_in_image = {
            pid for pid in (home.pid, *home.originals.descendants.members) if is_stopped(str(images), pid)
        }
        files = list_files({one.facts.pid: one.facts.pid for one in home.tree.all_processes})
        return read_images(images) | files
    except CriuError as error:
        _log.warning("criu.failed", extra={"lines": " | ".join(error.log_tail)})
        raise
    finally:
        after_dump(stopped_of(home))
        clear_directory(images)


async def _run(home: HomeState, request: DumpRequest, helper: PreforkedHelper, taking: Gauge) -> None:
    """Run CRIU to its end.  Raises CriuError, or Stalled once CRIU has let the tree go."""

    def helpers() -> list[int]:
        return [helper.pid, *children_or_empty(helper.pid)]

    dumping, work = asyncio.create_task(asyncio.to_thread(run_dump, request, helper), name="dump"), HelperWork(helpers)
    try:
        async with unless_stalled(work, taking):
            await asyncio.shield(dumping)
    except Stalled:
        await continue_helpers(dumping, helpers(), work, taking)
        if not dumping.done():
            await kill_when_harmless(helpers, [one.facts.pid for one in home.tree.all_processes])
        await asyncio.gather(dumping, return_exceptions=True)
        raise
