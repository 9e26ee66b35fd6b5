"""The last pass of a return, at home: writes into the deputies what the rounds have not sent, or is out of date.

Private memory comes by the page stream, and shared memory over the link.  The link survives an outage and the page
stream does not, so if that breaks, all memory is requested again over the link.  The last pass of a
recovery point goes into its log instead.
"""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Callable, Iterator, Mapping
from functools import partial

from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.page_runs import Run, largest, union, without
from migrated.home.dispatch import GuestFailed, HomeDispatcher
from migrated.home.recovery.page_log import PageLog
from migrated.home.state import HostSession
from migrated.inplace.deputy_memory import DeputyMemory
from migrated.inplace.restore_tree import TreeRestore
from migrated.memory.last_pass import LAST_PASS, RETURN_STALL_S
from migrated.memory.stream import RECORD_BYTES, PageSink, PageStream, StreamBroken
from migrated.probe.progress import Gauge
from migrated.wire.memory_messages import RUNS_PER_MESSAGE
from migrated.wire.messages import Pages, PagesEnd, WantPages

_log = logging.getLogger(__name__)
_Write = Callable[[Pages], None]


async def receive_memory(
    session: HostSession, dispatcher: HomeDispatcher, restore: TreeRestore, memory: DeputyMemory
) -> int:
    """Complete the memory of a tree whose restore has begun.  Returns the bytes that the page stream carried.

    Raises MosixError, TimeoutError.
    """
    root, mains = next(iter(restore.held)), restore.held
    held = {pid: without(runs, restore.replaced(pid)) for pid, runs in memory.take_written().items() if pid in mains}
    order, write = _order(session, held), partial(_write_pages, restore.write_pages, root)
    with PageStream(order.secret, LAST_PASS, RETURN_STALL_S) as stream, _as_restore_failure(root):
        inherited = memory.begin_last_pass(restore)
        end = await _by_stream(session, dispatcher, write, memory, stream, order)
        written = memory.take_written()
        for pid, main in mains.items():
            current = union(end.kept.get(pid, ()), written.get(pid, ())) if end is not None else []
            memory.discard(main, without(union(held.get(pid, ()), inherited[pid]), current))
    if end is None:
        session.link.post(WantPages())
        await _by_link(dispatcher, write)
    return stream.carried_bytes


async def receive_last_pass(
    session: HostSession, dispatcher: HomeDispatcher, log: PageLog, root: int, held: Mapping[int, list[Run]]
) -> dict[int, list[Run]]:
    """Append the memory of a captured tree to `log`.  Returns the pages among `held` that are still current.

    Raises MosixError, OSError, TimeoutError.
    """
    order, write = _order(session, held), partial(_write_pages, log.write_pages, root)
    with PageStream(order.secret, LAST_PASS, RETURN_STALL_S) as stream:
        if (end := await _by_stream(session, dispatcher, write, log, stream, order)) is None:
            log.check_room(RECORD_BYTES)
            raise StreamBroken("its memory has not arrived")
    return end.kept


def _order(session: HostSession, held: Mapping[int, list[Run]]) -> WantPages:
    most = {pid: largest(runs, RUNS_PER_MESSAGE // len(held)) for pid, runs in held.items()}
    return WantPages(secrets.token_hex(16), most, session.may_compress)


def _write_pages(write: Callable[[int, int, bytes], None], root: int, pages: Pages) -> None:
    write(pages.pid or root, pages.address, pages.data)


async def _by_stream(
    session: HostSession,
    dispatcher: HomeDispatcher,
    write: _Write,
    memory: PageSink,
    stream: PageStream,
    order: WantPages,
) -> PagesEnd | None:
    """Receive the answer to `order`.  Returns None if the page stream has failed."""

    try:
        await stream.in_thread(lambda: stream.connect(session.destination.whereabouts.address, session.pages_port))
    except OSError as error:
        _log.info("home.no_page_stream", extra={"node": session.node, "why": str(error)})
        return None
    session.link.post(order)
    receiving = asyncio.create_task(stream.in_thread(lambda: stream.receive(memory)), name="last pass")
    try:
        end = await _by_link(dispatcher, write, lambda: stream.carried_bytes)
        await receiving
    except TimeoutError:
        raise
    except (GuestFailed, OSError) as error:
        _log.info("home.no_page_stream", extra={"node": session.node, "why": str(error)})
        return None
    finally:
        receiving.cancel()
        await asyncio.gather(receiving, return_exceptions=True)
    return end


async def _by_link(dispatcher: HomeDispatcher, write: _Write, *stream: Gauge) -> PagesEnd:
    """Write the Pages that arrive.  The link may be silent for as long as the `stream` makes progress."""
    while True:
        part = await dispatcher.next_answer(also=stream)
        if isinstance(part, PagesEnd):
            return part
        if isinstance(part, Pages):
            write(part)


@contextlib.contextmanager
def _as_restore_failure(pid: int) -> Iterator[None]:
    try:
        yield
    except TimeoutError:
        raise
    except OSError as error:
        raise InPlaceRestoreFailed(pid, str(error)) from error
