"""Home's part after a connection to a guest has broken: connect again until the guest answers or is known to be gone.

A refused connection proves nothing, since a firewall refuses in the same way.  Only the host's daemon can say that a
guest has ended.
"""

import asyncio
import logging
import ssl
import time

from migrated.core.lease import HomeLease
from migrated.home.outcome_query import ENDED, ask_once
from migrated.home.state import HomeState, HostSession
from migrated.linux.clock import now
from migrated.wire.link import Link, reconnect
from migrated.wire.requests import Destination
from migrated.wire.tls_streams import dial, notice_outages, pauses
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


def survive_outages(home: HomeState, session: HostSession) -> None:
    """Reconnect the link whenever it breaks from now on.  Call this just before sending Go."""
    arguments = session.own_link, session.destination, session.control_port, home.identity, home.lease, home.pid
    session.own_link.survive_outages(lambda: restore_link(*arguments))


async def restore_link(
    link: Link, there: Destination, port: int, identity: Identity, lease: HomeLease, pid: int
) -> str:
    """Reconnect a broken link.  Returns the reason to give up, if any.  `pid` is for the log."""
    for pause_s in pauses():
        try:
            await reconnect(link, there.whereabouts.address, port, identity, there.node)
        except MosixError as error:
            _log.debug("link.not_restored", extra={"pid": pid, "node": there.node, "why": error.message})
        else:
            _log.info("link.restored", extra={"pid": pid, "node": there.node})
            return ""
        if await ask_once(identity, there, link.hello.migration_id) in ENDED:
            return f"node {there.node} says that the guest has ended"
        if lease.certainly_gone(now()):
            break
        await asyncio.sleep(pause_s)
    return f"node {there.node} could not be reached within lease_s and grace_s"


def dial_files(there: Destination, port: int, identity: Identity, link: Link) -> ssl.SSLSocket:
    """In the file server: connect to the FUSE proxy of the shim at the other end of `link`.  Raises MosixError."""
    return notice_outages(dial(there.whereabouts.address, port, identity, there.node, link.hello, link.certificate))


def dial_again(there: Destination, port: int, identity: Identity, link: Link) -> ssl.SSLSocket:
    """In the file server: reconnect to the guest's FUSE proxy.  Blocks until that succeeds or the shim kills us."""
    waits = pauses()
    while True:
        time.sleep(next(waits))
        try:
            return dial_files(there, port, identity, link)
        except MosixError as error:
            _log.debug("files.not_restored", extra={"node": there.node, "why": error.message})
