"""Gives the real socket at home those options of the body's TCP connection that concern the peer, such as keepalive.

They only set timers and priorities, so a second's delay does no harm.  Reading them regularly also finds those that a
connection has got before its connect(2) or from its listener, and no call has to be intercepted.
"""

import contextlib
import socket
from collections.abc import Collection, Iterable
from typing import Final

from migrated.core.inet_options import OptionHandling, options_with
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.socket_options import Option, read_options, set_options
from migrated.probe.fds import socket_links
from migrated.probe.sockets.state import copy_socket
from migrated.resources.inet.messages import OptionsChanged
from migrated.resources.inet.splice import ends_of

_FORWARDED: Final = frozenset(options_with(OptionHandling.FORWARDED))


class OptionWatch:
    """On the host: remembers what home knows of each connection."""

    def __init__(self) -> None:
        self._told: dict[str, list[Option]] = {}

    def changes(self, pids: Iterable[int], connections: Collection[str]) -> list[OptionsChanged]:
        """The messages for home since the last call.  `connections`: the links of the tree's TCP connections."""
        holders: dict[str, tuple[int, int]] = {}
        for pid in pids if connections else ():
            with contextlib.suppress(OSError):  # it has ended
                holders |= {link: (pid, fd) for link, fd in socket_links(pid).items() if link in connections}
        changed, self._told = [], {link: told for link, told in self._told.items() if link in holders}
        for link, holder in holders.items():
            with contextlib.suppress(OSError), copy_socket(*holder) as sock:  # it has been closed
                before, now = self._told.get(link, []), read_options(sock, _FORWARDED)
                if now != before and (ends := ends_of(sock)) is not None:
                    changed.append(OptionsChanged(*ends, before, now))
                    self._told[link] = now
        return changed


def apply_change(real: socket.socket, change: OptionsChanged, user: Credentials) -> None:
    """At home: set the options that have changed, with the user's rights.  Raises OSError."""
    before, now = ([one for one in options if one[:2] in _FORWARDED] for options in (change.before, change.now))
    with acting_as(user):
        set_options(real, now, before)
