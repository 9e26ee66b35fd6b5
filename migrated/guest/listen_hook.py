"""Who is about to listen while away: home hears of it first, so that whoever is told of it there finds him."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable

from migrated.guest.relays import GuestRelays
from migrated.linux.seccomp_notify import HeardCall
from migrated.probe.maps import read_status
from migrated.probe.socket_state import copy_socket
from migrated.resources.inet.guest import GuestNetwork


def tell_listening(
    family: Callable[[], list[int]], relays: GuestRelays, network: GuestNetwork, call: HeardCall
) -> None:
    """Deal with a heard listen(2), which its thread does afterwards; `family`: who is of it.  Raises ProcessGone."""
    pid, backlog = int(read_status(call.tid)["Tgid"]), call.integer(1)
    if pid not in family():
        return  # CRIU, which restores it
    with contextlib.suppress(OSError), copy_socket(pid, call.integer(0)) as sock:  # then listen(2) fails, too
        if sock.family == socket.AF_UNIX:
            relays.listens(pid, sock, backlog)
        else:
            sock.listen(backlog)
            network.look()
