"""Forks the two processes of an MFS connection: the file server at home and the FUSE proxy on the host.

Each child closes all descriptors except its standard streams and the ones it uses, because a leaked descriptor would
keep a connection alive. The caller reaps the children.
"""

import os
import signal
import socket
import ssl
import sys
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from migrated.linux.resumable_stream import ResumableStream, Stream
from migrated.mfs.client.connection import ProxyEndReason
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.host_copies import HostCopies
from migrated.mfs.client.jail_parts import JailParts
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.client.proxy import STALL_S, run_proxy
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.content_digests import DigestTable
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.mfs.protocol.request_order import RequestOrder
from migrated.mfs.protocol.sequence import Order
from migrated.mfs.server.export import Export
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.server import serve
from migrated.mfs.server.standing.inherited_files import InheritedFiles
from migrated.mfs.server.standing.lookup_journal import LookupJournal
from migrated.mfs.server.undo.control import UndoControl
from migrated.mfs.server.undo.fence import FileFence

_STATUS: Final = {
    ProxyEndReason.UNMOUNTED: 0,
    ProxyEndReason.HOME_GONE: 10,
    ProxyEndReason.STALLED: 11,
    ProxyEndReason.STOPPED: 12,
    ProxyEndReason.BROKEN: 13,
}


def fork_server(
    stream: Stream,
    view: Export,
    options: ServerConfig | None = None,
    locks: Locks | None = None,
    directory_notices: socket.socket | None = None,
    news: InvalidationOrder | None = None,
    run_dir: Path | None = None,
    inherited: InheritedFiles | None = None,
    undo: UndoControl | None = None,
    lookups: LookupJournal | None = None,
    fence: FileFence | None = None,
    reconnect: Callable[[], ssl.SSLSocket] | None = None,
) -> int:
    """Run the file server in a child and return its PID.

    The child exits with 0 when the client disconnects, and with 1 if it cannot enter the export. The caller must close
    its own copies of `stream` and `directory_notices`. Raises OSError if fork fails.
    """

    def work() -> int:
        digests = None if run_dir is None else DigestTable(run_dir)
        serve(
            stream if reconnect is None else ResumableStream(stream, reconnect, leads=True),
            view,
            options,
            locks=locks,
            directory_notices=directory_notices,
            news=news,
            digests=digests,
            inherited=inherited,
            undo=undo,
            lookups=lookups,
            fence=fence,
        )
        return 0

    keep = [stream.fileno(), *([] if directory_notices is None else [directory_notices.fileno()])]
    keep += () if inherited is None else inherited.for_server
    keep += () if undo is None else undo.for_server
    return _fork(keep + ([] if news is None else [news.asked, news.tell]), work)


def fork_pump(
    fuse_fd: int,
    stream: Stream,
    stop_fd: int | None = None,
    *,
    stall_s: float | None = STALL_S,
    order: Order | None = None,
    host_root: Path | None = None,
    jobs: JobNumbers | None = None,
    held: HeldRequests | None = None,
) -> int:
    """Run the FUSE proxy in a child and return its PID. pump_reason() decodes its exit status.

    The caller must close its own copies of `fuse_fd` and `stream`: processes blocked on the mount are released only
    when the last copy of `fuse_fd` is closed. `host_root` has the host's directories usr and run.
    """
    keep = [fuse_fd, stream.fileno()] + ([stop_fd] if stop_fd is not None else [])
    keep += order.for_proxy if isinstance(order, RequestOrder) else [] if order is None else [order.tell]
    keep += [] if held is None else [held.proxys_end.fileno()]

    def work() -> int:
        copies = None if host_root is None else HostCopies(DigestTable(host_root / "run"), str(host_root).rstrip("/"))
        jail = JailParts(copies, jobs=jobs, held=held)
        end = run_proxy(fuse_fd, stream, stop_fd, stall_s=stall_s, order=order, jail=jail)
        return _STATUS[end.reason]

    return _fork(keep, work)


def pump_reason(exit_status: int) -> ProxyEndReason | None:
    """Return why a child of fork_pump() exited, or None if it was killed or crashed."""
    return next((reason for reason, status in _STATUS.items() if status == exit_status), None)


def _fork(keep: Iterable[int], work: Callable[[], int]) -> int:
    sys.stderr.flush()
    pid = os.fork()
    if pid:
        return pid
    status = 1
    try:
        _close_others({0, 1, 2, *keep})
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        status = work()
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(status)


def _close_others(keep: set[int]) -> None:
    for name in os.listdir("/proc/self/fd"):
        fd = int(name)
        if fd not in keep:
            try:
                os.close(fd)
            except OSError:
                continue
