"""The resource kind for the identity of files."""

from __future__ import annotations

from migrated.resources.identity.guest_side import GuestIdentity
from migrated.resources.identity.home_side import HomeIdentity
from migrated.resources.interface.resource import Resource

IDENTITY = Resource("identity", home=HomeIdentity, guest=GuestIdentity)
