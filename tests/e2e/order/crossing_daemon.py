"""An omdiscd whose file servers, while the first byte of SWITCH is set, check their caches before each GETATTR.

Any repeated invalidation then crosses that request, and the host's kernel ignores the reply.  A check is otherwise due
only now and then, and stopping a helper from outside cannot make two of them hit consecutive requests.
"""

import mmap
import sys
import time
from pathlib import Path

from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.invalidation_order import stale_pages
from migrated.mfs.server import server
from migrated.mfs.server.dispatch import ServedConnection
from omdiscd.main import main

SWITCH = "/run/crossing"


def _crossing(switch: mmap.mmap, receive):
    def receive_and_check(stream, connection: ServedConnection, poller, room: memoryview) -> int:
        count, watch = receive(stream, connection, poller, room), connection.session.watch
        if switch[0] and watch is not None and count and int.from_bytes(room[4:8], "little") == Opcode.GETATTR:
            if (leases := connection.session.standing_leases) is not None:
                leases.check(time.monotonic())
            if watch.data_files is not None:
                watch._refresh(watch.data_files.check(), stale_pages)
            watch.poll_leases()
            stream.sendall(connection.late())
        return count

    return receive_and_check


if __name__ == "__main__":
    Path(SWITCH).write_bytes(b"\0")
    with Path(SWITCH).open("rb") as file:
        server._receive_request = _crossing(mmap.mmap(file.fileno(), 1, prot=mmap.PROT_READ), server._receive_request)
    sys.exit(main())
