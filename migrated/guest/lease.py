"""The host's side of the lease: renews it, freezes the body when it lapses, and gives up after the grace time.

It runs as a separate task, so that a blocked link cannot keep a body running.  Giving up closes the link, which ends
everything that waits for home, and with that the guest.
"""

import asyncio
import logging
from collections.abc import Callable

from migrated.core.lease import GuestLease, LeaseAction, renew_after_s
from migrated.linux.clock import now
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import LeaseRequest
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)
_ASKED_MAX = 64


class LeaseKeeper:
    """Keeps the lease of one running guest.

    `hold` freezes the body and `thaw` resumes it; neither may wait for home.
    """

    def __init__(
        self, pid: int, lease: GuestLease, link: MessageLink, hold: Callable[[], None], thaw: Callable[[], None]
    ) -> None:
        self._pid = pid
        self._lease = lease
        self._link = link
        self._hold = hold
        self._thaw = thaw
        self._asked: dict[int, float] = {}
        self._number = 0
        self._kept_s = now()
        self.held = False

    async def run(self, on_tick: Callable[[], bool]) -> None:
        """Renew the lease until it has ended or `on_tick` returns False, then close the link.  Cancel to stop."""
        try:
            while self._keep() and on_tick():
                await asyncio.sleep(renew_after_s(self._lease.lease_s))
        except (MosixError, OSError) as error:
            _log.warning("guest.lease_not_kept", extra={"pid": self._pid, "why": str(error)})
        self._link.close()

    def granted(self, number: int) -> None:
        """Home has answered request `number`."""
        asked_at_s = self._asked.pop(number, None)
        if asked_at_s is not None:
            self._lease.granted(asked_at_s)
            self._settle()

    def _keep(self) -> bool:
        awake = now() - self._kept_s < 3 * renew_after_s(self._lease.lease_s)
        self._kept_s = now()
        self._number += 1
        self._asked[self._number] = now()
        while len(self._asked) > _ASKED_MAX:
            del self._asked[min(self._asked)]
        if self._link.is_connected:
            self._link.post(LeaseRequest(number=self._number))
        return self._settle(awake=awake)

    def _settle(self, *, awake: bool = True) -> bool:
        standing = self._lease.standing(now())
        if standing is LeaseAction.KILL and awake:
            _log.error("guest.lease_ended", extra={"pid": self._pid})
            return False
        # If not `awake`, this shim was delayed (a busy or suspended machine) and may not have asked home at all.
        if standing is not LeaseAction.RUN and not self.held:
            _log.warning("guest.held", extra={"pid": self._pid})
            self.held = True
            self._hold()
        elif standing is LeaseAction.RUN and self.held:
            self.held = False
            self._thaw()
        return True
