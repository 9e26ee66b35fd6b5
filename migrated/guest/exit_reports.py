"""Reports the body's stops and exit to home, always after the output that preceded them."""

from __future__ import annotations

import logging
import signal
from typing import Any

from migrated.deputy.core_dump import writes_core_to_cwd
from migrated.guest.state import GuestState
from migrated.wire.messages import BodyContinued, BodyEnded, BodyStopped, Failed

_log = logging.getLogger(__name__)


async def report(event: dict[str, Any], guest: GuestState) -> int | None:
    """Tell home of an event of the jail.  Returns how many descendants outlive the body; None while it lives.

    Raises LinkLost.
    """
    link = guest.link
    match event["ev"]:
        case "stopped":
            guest.relays.drain_all()
            await link.send(BodyStopped(signo=event["signo"], turn=event["turn"]))
        case "continued":
            await link.send(BodyContinued())
        case "exit" | "signaled" as how:
            guest.relays.drain_all()
            guest.relays.return_shared_input(link.post, has_orphans=bool(event["others"]))
            ended = BodyEnded(
                how="exit" if how == "exit" else "core" if event["core"] and writes_core_to_cwd() else "signal",
                status=event["status"] if how == "exit" else event["signo"],
                offsets=event["offsets"],
                orphans=len(event["others"]),
            )
            for kind in guest.kinds:
                await kind.exited(ended, (event["user_s"], event["system_s"]))
            await guest.root.all_closed()
            await link.send(ended)
            return len(event["others"])
        case "gone":
            guest.relays.drain_all()
            await link.send(BodyEnded(how="signal", status=signal.SIGKILL, offsets={}))
            return 0
        case "never-ran":
            await link.send(Failed(str(event["message"])))
            return 0
        case "refused-op":
            _log.warning("guest.refused", extra={"why": event["message"]})
    return None
