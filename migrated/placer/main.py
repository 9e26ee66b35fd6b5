"""Entry point of a placer: `python -m migrated.placer.main`, with a PlacerSpec as JSON on standard input.

It prints "ready" once its request socket accepts connections, and does not depend on the daemon after that.
"""

import asyncio
import os
import resource
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import msgspec

from migrated.linux.process_title import set_title
from migrated.linux.spawn import answer_daemon
from migrated.linux.syslog import log_to_syslog
from migrated.placer.shim import JOBS_MAX, PlacerShim
from migrated.wire.standing_requests import PlacerSpec

_THREADS_PER_JOB: Final = 3
"""A recall waits for the daemon in one thread, while the return that it has asked for needs others."""


def main() -> int:
    """Run one placer until it is idle."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=PlacerSpec)
    set_title("placer", f"for UID {spec.owner.uid}")
    for signo in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(signo, signal.SIG_IGN)  # it lives as long as its jobs need it
    os.umask(0o077)
    log_to_syslog("omdiscd-placer")
    _, most_descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_descriptors, most_descriptors))
    asyncio.run(_serve(spec))
    return 0


async def _serve(spec: PlacerSpec) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(_THREADS_PER_JOB * JOBS_MAX))
    async with asyncio.TaskGroup() as tasks:
        await PlacerShim(spec, tasks).run(lambda: answer_daemon("ready"))


if __name__ == "__main__":
    sys.exit(main())
