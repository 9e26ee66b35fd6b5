"""Entry point of a guest shim: `python -m migrated.guest.main`, with a GuestSpec as JSON on standard input.

Opens three listeners on this node's cluster address (control, pages, files) and prints their ports as one JSON line.
Then it receives any rounds of pre-copy, forks the jail's init, the page receiver and the FUSE proxy, and serves the
guest until that is gone.  The outcome stays in the run directory, where the daemon reads it for home's `guest-fate`.
"""

import asyncio
import contextlib
import logging
import os
import shutil
import signal
import socket
import sys
import time
from functools import partial
from pathlib import Path

import msgspec

from migrated.criu.page_server import start_page_server
from migrated.guest.connections import (
    CONNECT_TIMEOUT_S,
    Listeners,
    accepting_home,
    admit_strays,
    fork_fuse_proxy,
    hello_of,
    open_ports,
)
from migrated.guest.migrate_in import in_background
from migrated.guest.restore import CriuBodyMaker
from migrated.guest.root import GuestRoot
from migrated.guest.shim import GuestShim
from migrated.guest.siblings import SiblingMemory
from migrated.guest.state import GuestState
from migrated.jail.guest_records import GuestSpec, write_guest
from migrated.jail.init_process import InitProcess
from migrated.linux import private_uid, user_namespace
from migrated.linux.fork_child import fork_child
from migrated.linux.poll import readable
from migrated.linux.process_title import set_title
from migrated.linux.syslog import log_to_syslog
from migrated.memory.receive import Memory, MemoryFromImages, StreamedMemory
from migrated.memory.rounds import ROUNDS
from migrated.memory.stream import PageStream
from migrated.mfs.protocol.sequence import Order
from migrated.wire.screened_listener import RECHECK_S, ScreenedListener
from migrated.wire.tls_streams import answer, is_handshake_with, join
from omprotocol.certificates import server_context
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
PAGES_TIMEOUT_S = scaled(120.0)
NEVER_RAN, RAN = "never-ran", "ran"


def main() -> int:
    """Run one guest shim to its end."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=GuestSpec)
    set_title("guest", f"for PID {spec.pid} of node {spec.home}")
    set_up_shim(spec)
    directory = Path(spec.run_dir) / "guests" / spec.migration_id
    (directory / "images").mkdir(mode=0o700, parents=True)
    listeners = open_ports(spec)
    init = _fork_init()
    try:
        write_guest(directory, spec, os.getpid(), 0)
        _host(spec, listeners, directory, init)
    finally:
        fate = RAN if (directory / "ran").exists() else NEVER_RAN
        directory.with_suffix(".fate").write_text(fate)
        shutil.rmtree(directory, ignore_errors=True)
    return 0


def set_up_shim(spec: GuestSpec) -> None:
    """Give this process the signal handlers, umask, log and translation of uids of a shim on a host."""
    for signo in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(signo, _ignore_signal)  # not SIG_IGN: CRIU would inherit it, and it needs SIGTERM
    os.umask(0o077)
    log_to_syslog("omdiscd-guest")
    if spec.private_uid:
        private_uid.choose(spec.uid, spec.private_uid)
        user_namespace.prepare_for_guests()


def _host(spec: GuestSpec, listeners: Listeners, directory: Path, init: InitProcess | None) -> None:
    """Receive the rounds of pre-copy, fork the helpers, and serve the guest."""
    pages = listeners.pages
    server_context(spec.identity)  # cached before the forks, so that the children inherit it
    memory: Memory
    if spec.streamed:
        memory = StreamedMemory(pages, spec.token)
        if spec.may_precopy and not _receive_rounds(spec, memory, listeners.control, pages):
            if init is not None:
                init.dismiss()
            return
    else:
        receive = partial(_receive_pages, spec, pages, directory)
        memory = MemoryFromImages(fork_child("pages", {pages.fileno()}, receive))
    root, order = fork_fuse_proxy(spec, listeners.files) if spec.home != spec.node else (GuestRoot(None, None), None)
    listeners.files.close()
    root.init = init
    asyncio.run(_serve(spec, listeners, directory, root, memory, order))


def _receive_rounds(
    spec: GuestSpec, memory: StreamedMemory, control: ScreenedListener, pages: ScreenedListener
) -> bool:
    """Receive the rounds, unless home connects without any.  Returns False if the move has ended."""
    rounds, end_s = PageStream(spec.token, ROUNDS), time.monotonic() + CONNECT_TIMEOUT_S
    try:
        while control.find(partial(is_handshake_with, spec.node)) is None:
            if pages.find(rounds.is_greeting) is not None:
                with contextlib.closing(SiblingMemory(spec)) as siblings:
                    memory.receive_rounds(siblings.read)
                break
            if time.monotonic() > end_s:
                raise TimeoutError("nothing came")
            readable([*control.watched, *pages.watched], RECHECK_S)
    except OSError as error:
        _log.info("guest.precopy_ended", extra={"pid": spec.pid, "home": spec.home, "why": str(error)})
        return False
    return True


async def _serve(
    spec: GuestSpec, listeners: Listeners, directory: Path, root: GuestRoot, memory: Memory, order: Order | None
) -> None:
    def may_admit() -> bool:
        return not isinstance(memory, MemoryFromImages) or memory.has_ended  # until then its process accepts them

    async with (
        in_background(admit_strays(listeners.pages, may_admit)),
        accepting_home(spec, listeners.control, order) as link,
    ):
        if link is None:
            root.end()
            memory.end()
        else:
            guest = GuestState(spec, link, directory, root)
            await GuestShim(guest, CriuBodyMaker(guest, memory), listeners.pages).run()


def _receive_pages(spec: GuestSpec, listener: socket.socket, directory: Path) -> int:
    stream = answer(listener, spec.identity, spec.pages_from, hello_of(spec), PAGES_TIMEOUT_S)
    ours, theirs = socket.socketpair()
    server = start_page_server(str(directory / "images"), theirs.fileno())
    theirs.close()
    join(ours, stream)
    ours.close()
    stream.close()
    try:
        server.wait(CONNECT_TIMEOUT_S)
    except MosixError as error:
        _log.warning("guest.pages_lost", extra={"pid": spec.pid, "why": str(error)})
        return 1
    return 0


def _fork_init() -> InitProcess | None:
    try:
        return InitProcess()
    except OSError:
        return None  # `Jail.start` tries again, and then home learns the reason


def _ignore_signal(_signo: int, _frame: object) -> None:
    """Ignore a termination signal: a shim lives as long as its process needs it."""


if __name__ == "__main__":
    sys.exit(main())
