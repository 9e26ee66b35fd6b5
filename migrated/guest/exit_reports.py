"""Reports the body's stops and exit to home, always after the output that preceded them."""

import logging
import signal

from migrated.deputy.core_dump import writes_core_to_cwd
from migrated.guest.state import GuestState
from migrated.jail.messages import (
    JailEvent,
    JailGone,
    NeverRan,
    RequestRefused,
    RootContinued,
    RootExited,
    RootKilled,
    RootStopped,
)
from migrated.wire.messages import BodyContinued, BodyEnded, BodyStopped, Failed

_log = logging.getLogger(__name__)


async def report(event: JailEvent, guest: GuestState) -> int | None:
    """Tell home of an event of the jail.  Returns how many descendants outlive the body; None while it lives.

    Raises LinkLost.
    """
    link = guest.link
    match event:
        case RootStopped():
            guest.relays.drain_all()
            await link.send(BodyStopped(signo=event.signo, turn=event.turn))
        case RootContinued():
            await link.send(BodyContinued())
        case RootExited() | RootKilled():
            if isinstance(event, RootExited):
                await guest.outputs.send_last()
            guest.relays.drain_all()
            guest.relays.return_shared_input(link.post, has_orphans=bool(event.others))
            ended = _ending(event)
            for kind in guest.kinds:
                await kind.exited(ended, (event.user_s, event.system_s))
            if not event.others:
                await guest.flush()
            await guest.root.all_closed()
            await link.send(ended)
            return len(event.others)
        case JailGone():
            guest.relays.drain_all()
            await link.send(BodyEnded(how="signal", status=signal.SIGKILL, offsets={}))
            return 0
        case NeverRan():
            await link.send(Failed(event.message, event.causes))
            return 0
        case RequestRefused():
            _log.warning("guest.refused", extra={"why": event.message})
    return None


def _ending(event: RootExited | RootKilled) -> BodyEnded:
    if isinstance(event, RootExited):
        return BodyEnded(how="exit", status=event.status, offsets=event.offsets, orphans=len(event.others))
    has_core = event.core and writes_core_to_cwd()
    return BodyEnded("core" if has_core else "signal", event.signo, offsets=event.offsets, orphans=len(event.others))
