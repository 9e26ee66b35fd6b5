"""Entry point of a home shim: `python -m migrated.home.main`, with a HomeSpec as JSON on standard input.

The daemon starts it in a new session.  It prints "ready" once its request socket accepts connections, and does not
depend on the daemon after that.
"""

import asyncio
import os
import signal
import sys
from pathlib import Path

import msgspec

from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.deputy.process_lock import ProcessLock
from migrated.home.journal import Journal, Record
from migrated.home.shim import HomeShim
from migrated.home.state import HomeSpec, HomeState
from migrated.linux.process_title import set_title
from migrated.linux.spawn import answer_daemon
from migrated.linux.syslog import log_to_syslog
from migrated.probe.status import boot_id, read_facts
from migrated.wire.request_socket import SOCKET_NAME
from omprotocol import linux_calls
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_LOCK_TIMEOUT_S = scaled(10.0)


def main() -> int:
    """Run one home shim to its end."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=HomeSpec)
    set_title("home", f"for PID {spec.pid}")
    for signo in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(signo, _ignore_signal)  # not SIG_IGN: CRIU would inherit it, and it needs SIGTERM
    os.umask(0o077)
    log_to_syslog("omdiscd-home")
    paths = Paths(run_dir=Path(spec.run_dir), state_dir=Path(spec.state_dir))
    lock = ProcessLock.take(paths.run_dir / "away" / str(spec.pid), spec.pid, _LOCK_TIMEOUT_S)
    try:
        pidfd = linux_calls.pidfd_open(spec.pid)
        facts = read_facts(spec.pid)
    except ProcessLookupError, ProcessGone:
        facts = None
    if facts is None or facts.start_ticks != spec.start_ticks:
        lock.release()  # the process has ended, which the daemon notices too
        return 1
    record = Record(
        pid=spec.pid,
        start_ticks=spec.start_ticks,
        boot_id=boot_id(),
        migration_id="",
        epoch=0,
        state=State.LOCAL,
        home=spec.node,
        node=spec.node,
        address="",
        uid=facts.uid,
        command=facts.comm,
    )
    home = HomeState(
        spec=spec,
        identity=spec.identity,
        journal=Journal(paths.journal_dir),
        record=record,
        lock=lock,
        pidfd=pidfd,
    )
    asyncio.run(_serve(home))
    return 0


async def _serve(home: HomeState) -> None:
    async with asyncio.TaskGroup() as tasks:
        await HomeShim(home, tasks).run(home.work_dir / SOCKET_NAME, lambda: answer_daemon("ready"))


def _ignore_signal(_signo: int, _frame: object) -> None:
    """Ignore a termination signal: a shim lives as long as its process needs it."""


if __name__ == "__main__":
    sys.exit(main())
