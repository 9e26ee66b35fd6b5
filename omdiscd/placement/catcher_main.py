"""The catcher's process.  Its argument is the run directory, and its standard input the connection with the daemon."""

import asyncio
import contextlib
import gc
import logging
import os
import resource
import socket
import sys
from pathlib import Path
from typing import Final

from migrated.linux.limits.shortage import is_shortage
from migrated.linux.process_title import set_title
from omdiscd.placement.catcher import Catcher
from omprotocol.known_programs import profile_of

EXIT_NO_FANOTIFY: Final = 3
_DESCRIPTORS: Final = 4096
"""Far more than the catcher's tables can hold."""


def _end_on_error(_loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
    """A callback may have left an exec unanswered.  All go on when this process ends, and the daemon starts another."""
    try:
        logging.error("the catcher ends: %s: %r", context["message"], context.get("exception"))
    finally:
        os._exit(1)


async def _serve(run_dir: Path, connection: socket.socket) -> int:
    asyncio.get_running_loop().set_exception_handler(_end_on_error)
    async with asyncio.TaskGroup() as tasks:
        try:
            catcher = Catcher(run_dir, connection, tasks)
        except OSError as error:
            logging.error("the catcher cannot start: %s", error)
            return 1 if is_shortage(error) else EXIT_NO_FANOTIFY
        await catcher.run()
    return 0


def main() -> int:
    """Serve until the daemon has gone and no process waits any more."""
    run_dir = Path(sys.argv[1])
    set_title("catcher", "")
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(_DESCRIPTORS, hard), hard))
    profile_of("")  # compiles its patterns, which the first exec of a build would wait for
    gc.freeze()
    with contextlib.suppress(PermissionError):  # in a container: more processes are then caught too late
        os.setpriority(os.PRIO_PROCESS, 0, -20)
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))  # its threads inherit that
    return asyncio.run(_serve(run_dir, socket.socket(fileno=0)))


if __name__ == "__main__":
    sys.exit(main())
