"""What becomes of a body, as the jail notices it, told to home after everything that the body had said before."""

from __future__ import annotations

import logging
import signal
from typing import Any

from migrated.guest.relays import GuestRelays
from migrated.resources.cputime.guest import GuestCpuTime
from migrated.resources.files.guest import Files
from migrated.resources.inet.guest import GuestNetwork
from migrated.resources.tasks.core_dump import is_left_in_place
from migrated.wire.link import Link
from migrated.wire.messages import BodyContinued, BodyEnded, BodyStopped

_log = logging.getLogger(__name__)


async def report(
    event: dict[str, Any], link: Link, relays: GuestRelays, network: GuestNetwork, files: Files, cpu_time: GuestCpuTime
) -> int | None:
    """Tell home of an event of the jail.  Returns how many descendants the body has left behind, None while it lives.

    At its end home has what it wrote, too: its files go down with the guest.  Raises LinkLost.
    """
    match event["ev"]:
        case "stopped":
            relays.drain_output()
            await link.send(BodyStopped(signo=event["signo"], turn=event["turn"]))
        case "continued":
            await link.send(BodyContinued())
        case "exit" | "signaled" as how:
            relays.drain_output()
            for relay in relays:
                relay.show(b"")
                if not event["others"]:
                    relay.return_lent(link.post)
            await network.written()
            await files.all_closed()
            await link.send(
                BodyEnded(
                    how="exit" if how == "exit" else "core" if event["core"] and is_left_in_place() else "signal",
                    status=event["status"] if how == "exit" else event["signo"],
                    offsets=event["offsets"],
                    orphans=len(event["others"]),
                    used=cpu_time.at_end(event["user_s"], event["system_s"]),
                )
            )
            await link.caught_up()
            return len(event["others"])
        case "gone":
            relays.drain_output()
            await link.send(BodyEnded(how="signal", status=signal.SIGKILL, offsets={}))
            await link.caught_up()
            return 0
        case "refused-op":
            _log.warning("guest.refused", extra={"why": event["message"]})
    return None
