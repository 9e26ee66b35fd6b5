"""Runs the daemon's event loop, and starts it again after a change of its settings or address."""

import asyncio
import logging
from collections.abc import Callable

from omdiscd.cluster.membership import AddressChanged
from omdiscd.configuration.settings import DaemonSettings
from omdiscd.daemon import Daemon
from omdiscd.io.event_loop import new_event_loop
from omdiscd.io.sd_notify import notify_ready
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError
from omprotocol.paths import Paths

log = logging.getLogger(__name__)


def serve(
    settings: DaemonSettings, paths: Paths, reread: Callable[[], DaemonSettings], report: Callable[[str], None]
) -> int:
    """Block until the daemon ends, and return the exit status.  `report` gets an error, or "" once it is ready."""
    has_served = False

    def ready() -> None:
        nonlocal has_served
        has_served = True
        report("")
        notify_ready()

    while True:
        try:
            if not _run_once(settings, paths, reread, ready):
                return EXIT_OK
            settings = reread()
        except AddressChanged:
            log.warning("daemon.address_changed")
        except (MosixError, OSError) as error:
            text = error.message if isinstance(error, MosixError) else f"Unable to initialize network: {error}"
            report(text)
            log.error("daemon.failed", extra={"error": text}, exc_info=has_served)
            return EXIT_FAILED
        except Exception:
            log.exception("daemon.crashed")
            report("internal error: the system log has the details")
            return EXIT_FAILED


def _run_once(
    settings: DaemonSettings, paths: Paths, reread: Callable[[], DaemonSettings], ready: Callable[[], None]
) -> bool:
    """Run one `Daemon`; returns True if it is to restart. Known errors are unwrapped from their exception group."""
    daemon = Daemon(settings, paths, reread)
    log.info("daemon.starting", extra={"node": daemon.node.number, "address": daemon.node.address})
    try:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            return runner.run(daemon.run(ready))
    except ExceptionGroup as group:
        known = group.subgroup((AddressChanged, MosixError, OSError))
        if known is None:
            raise
        raise _first(known) from group


def _first(group: BaseExceptionGroup[Exception]) -> Exception:
    first = group.exceptions[0]
    return _first(first) if isinstance(first, BaseExceptionGroup) else first
