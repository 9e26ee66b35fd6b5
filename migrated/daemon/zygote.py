"""The zygote: a process with all modules loaded, from which shims are forked.

A fork takes a millisecond, where a new interpreter takes a third of a second of CPU time on a node that is already
busy.

The daemon starts it with a SEQPACKET socket as standard input.  A request is the name of a shim with two descriptors,
for its specification and its answer; the reply is the shim's PID.  The zygote exits when the daemon closes the socket,
and the shims keep running.  Shims have a higher priority than users' jobs, because a move that is starved of CPU keeps
its process frozen longer.
"""

import gc
import json
import logging
import os
import signal
import socket
import sys
from collections.abc import Callable

import msgspec

from migrated.clusterfs import client_main, server_main
from migrated.core.errors import ProcessGone
from migrated.daemon import reader_main, suspend_main
from migrated.daemon.preload import use_huge_pages, warm_up
from migrated.deputy.process_lock import ProcessLocked
from migrated.guest import main as guest_main
from migrated.guest.standing import main as standing_main
from migrated.home import main as home_main
from migrated.linux.cgroups import leave_service
from migrated.linux.process_title import set_title
from migrated.linux.spawn import IDENTITY, REFUSED
from migrated.placer import main as placer_main
from omprotocol.certificates import Identity, client_context, server_context
from omprotocol.errors import MosixError
from omprotocol.rhythm import shift_phase

PRIORITY = -19
SHIMS: dict[str, Callable[[], int]] = {
    "home": home_main.main,
    "guest": guest_main.main,
    "standing": standing_main.main,
    "placer": placer_main.main,
    "hold": suspend_main.main,
    "reader": reader_main.main,
    "mfs-client": client_main.main,
    "mfs-server": server_main.main,
}
_REQUEST_BYTES = 8192


def main() -> int:
    """Fork shims on request until the daemon closes the socket."""
    set_title("zygote")
    gc.freeze()  # a collection would copy the pages that it shares with the daemon
    gc.enable()
    shift_phase()
    try:
        os.setpriority(os.PRIO_PROCESS, 0, PRIORITY)
    except PermissionError:
        pass  # a container without CAP_SYS_NICE: shims run at normal priority
    try:
        leave_service()
    except OSError as error:  # the unit's KillMode still spares the shims, but this node cannot limit its guests
        logging.getLogger(__name__).error("shims.no_scope: %s", error)
    warm_up()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the daemon watches shims by pidfd and needs no exit status
    gc.collect()
    gc.freeze()
    use_huge_pages()
    requests = socket.socket(fileno=os.dup(0))
    while True:
        name, descriptors, _, _ = socket.recv_fds(requests, _REQUEST_BYTES, 2)
        if not name:
            return 0
        if name.startswith(IDENTITY):
            identity = msgspec.json.decode(name.removeprefix(IDENTITY), type=Identity)
            server_context(identity)
            client_context(identity)
            continue
        pid = os.fork()
        if pid == 0:
            _become(name.decode(), requests, descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
        requests.send(str(pid).encode())


def _become(name: str, requests: socket.socket, descriptors: list[int]) -> None:
    """Run the shim `name` in the forked child.  Never returns."""
    status = 1
    try:
        requests.close()
        for number, descriptor in enumerate(descriptors):
            os.dup2(descriptor, number)
            os.close(descriptor)
        os.setsid()
        set_title(name)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        sys.stdin = os.fdopen(0, closefd=False)
        sys.stdout = os.fdopen(1, "w", closefd=False)
        status = SHIMS[name]()
    except BaseException as error:
        if not isinstance(error, ProcessLocked | ProcessGone):  # ordinary; the daemon logs them
            logging.getLogger(__name__).exception("shim.failed", extra={"shim": name})
        if isinstance(error, MosixError):
            print(REFUSED, json.dumps(error.to_wire()), flush=True)
    finally:
        os._exit(status)


if __name__ == "__main__":
    sys.exit(main())
