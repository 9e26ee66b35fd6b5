"""The resource kind for dormant memory, which `migrated.survey.dormant_memory` chooses.

CRIU does not see that memory.  The body has placeholders at its addresses, and is restored in place before it uses one.
"""

from migrated.resources.dormant_memory.guest_side import GuestDormantMemory
from migrated.resources.dormant_memory.home_side import HomeDormantMemory
from migrated.resources.interface.resource import Resource

DORMANT_MEMORY = Resource("dormant_memory", home=HomeDormantMemory, guest=GuestDormantMemory)
