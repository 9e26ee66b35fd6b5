"""The resource kind for unix sockets."""

from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from migrated.resources.unix.check import UnixCheck
from migrated.resources.unix.guest_side import GuestUnix
from migrated.resources.unix.home_side import HomeUnix
from migrated.resources.unix.placed_home import PlacerUnix
from migrated.resources.unix.placed_host import PlacedUnix

UNIX = Resource("unix", UnixCheck, HomeUnix, GuestUnix, placer=[PlacerUnix], placed=per_job(PlacedUnix))
