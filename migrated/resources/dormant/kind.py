"""The resource kinds for dormant descriptors and dormant memory, which the survey chooses.

Both stay at home, and CRIU does not see them.  The body has placeholders at their numbers and addresses.  It is
restored in place before it uses a placeholder.  Closing or unmapping one is no use.
"""

from __future__ import annotations

from migrated.resources.dormant.guest_side import GuestDormant
from migrated.resources.dormant.home_side import HomeDormant
from migrated.resources.dormant.memory_guest import GuestDormantMemory
from migrated.resources.dormant.memory_home import HomeDormantMemory
from migrated.resources.interface.resource import Resource

DORMANT = Resource("dormant", home=HomeDormant, guest=GuestDormant)
DORMANT_MEMORY = Resource("dormant-memory", home=HomeDormantMemory, guest=GuestDormantMemory)
