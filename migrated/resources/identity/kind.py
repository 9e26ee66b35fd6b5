"""The resource kind for the identity of files."""

from __future__ import annotations

from migrated.resources.identity.call_sites import search_own_library
from migrated.resources.identity.guest_side import GuestIdentity
from migrated.resources.identity.home_side import HomeIdentity
from migrated.resources.interface.resource import Resource


def _preload() -> None:
    search_own_library()


IDENTITY = Resource("identity", home=HomeIdentity, guest=GuestIdentity, preload=_preload)
