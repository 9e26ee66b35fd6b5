"""A placed process has no network: creating a TCP or UDP socket causes a recall.

What remains of this kind is the report on its other sockets, which a return needs.
"""

from __future__ import annotations

from migrated.resources.inet.guest_side import GuestInet


class PlacedInet(GuestInet):
    handles = ()
    syscalls = ()
