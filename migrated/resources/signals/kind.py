"""The resource kind for signals that a guest sends."""

from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from migrated.resources.signals.guest_side import GuestSignals
from migrated.resources.signals.home_side import HomeSignals
from migrated.resources.signals.placed_home import PlacerSignals

SIGNALS = Resource(
    "signals", home=HomeSignals, guest=GuestSignals, placer=[PlacerSignals], placed=per_job(GuestSignals)
)
