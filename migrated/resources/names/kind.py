"""Keeps a deputy's name and command line equal to its body's, after an exec or a rename."""

from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from migrated.resources.names.guest_side import GuestNames
from migrated.resources.names.home_side import HomeNames
from migrated.resources.names.placed_home import PlacerNames
from migrated.resources.names.placed_host import PlacedNames

NAMES = Resource("names", home=HomeNames, guest=GuestNames, placer=[PlacerNames], placed=per_job(PlacedNames))
