"""Finds out which account of this node makes a request to /mfs."""

import asyncio
import logging
import time
from typing import Final

from migrated.linux.credentials import account_name
from migrated.mfs.protocol.fuse_structs import Header
from migrated.mfs.protocol.requesters import Requester
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

_FRESH_S: Final = 1.0
_NAME_SERVICE_S: Final = scaled(5.0)
_NAMES_MAX: Final = 4096


class Callers:
    """The callers on node `own`."""

    def __init__(self, own: int) -> None:
        self._own = own
        self._names: dict[int, tuple[float, str]] = {}

    def known(self, header: Header) -> Requester | None:
        """The user behind the request; None if `look_up` must first find the name."""
        until_s, name = self._names.get(header.uid, (0.0, ""))
        return Requester(header.uid, self._own, name) if time.monotonic() < until_s else None

    async def look_up(self, uid: int) -> Requester:
        """A user of this node.  It has no name if the name service is silent."""
        try:
            name = await asyncio.wait_for(asyncio.to_thread(account_name, uid), _NAME_SERVICE_S)
        except TimeoutError:
            log.warning("mfs.name_service_silent", extra={"uid": uid})
            name = ""
        if len(self._names) >= _NAMES_MAX:
            self._names.clear()
        self._names[uid] = time.monotonic() + _FRESH_S, name
        return Requester(uid, self._own, name)
