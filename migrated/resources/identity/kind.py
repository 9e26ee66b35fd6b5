"""The resource kind for the identity of files."""

from migrated.resources.identity.call_hooks import plan_for_own_library
from migrated.resources.identity.guest_side import GuestIdentity
from migrated.resources.identity.home_side import HomeIdentity
from migrated.resources.identity.placed import set_up_identity
from migrated.resources.identity.placed_home import PlacerIdentity
from migrated.resources.identity.unhooked_programs import LookupCheck
from migrated.resources.interface.resource import Resource

IDENTITY = Resource(
    "identity",
    check=LookupCheck,
    home=HomeIdentity,
    guest=GuestIdentity,
    preload=plan_for_own_library,
    placer=[PlacerIdentity],
    placed=set_up_identity,
)
