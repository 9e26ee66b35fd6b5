"""A unix socket at which the body listens, at home: whoever calls there is accepted here and announced to the guest."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable

from migrated.relay.ends import Post, Source
from migrated.relay.read_on_demand import OnDemand


class HomeListener(Source):
    """Accepts calls while it is not paused and hands them to `accepted`.  Owns `sock`, which no longer blocks."""

    def __init__(self, relay: int, sock: socket.socket, post: Post, accepted: Callable[[socket.socket], None]) -> None:
        self._sock = sock
        self._accepted = accepted
        self._prepare()
        super().__init__(relay, sock.fileno(), post, paused=True)

    def _prepare(self) -> None:
        os.set_blocking(self._sock.fileno(), False)

    def close(self) -> None:
        """Stop and close our descriptor."""
        super().close()
        self._sock.detach()

    def _read_once(self) -> bool:
        try:
            caller, _ = self._sock.accept()
        except OSError:
            return False  # it has thought better of it
        self._accepted(caller)
        return True


class SharedListener(OnDemand, HomeListener):
    """One at which others at home listen, too: a call is for the body only when it waits for one.

    Where accept(2) would wait, all calls are left to them: one of them may always be faster.
    """

    _is_left = False

    def _prepare(self) -> None:
        self._is_left = os.get_blocking(self._sock.fileno())

    def _may_read(self) -> bool:
        return not self._is_left and super()._may_read()

    def _has_input(self) -> bool:
        return True

    def _read_once(self) -> bool:
        self._take_wanted()
        return super()._read_once()
