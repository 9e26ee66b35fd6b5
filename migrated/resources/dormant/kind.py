"""The resource kind for dormant descriptors, which `migrated.survey.dormant` chooses.

They stay in the deputies, and neither CRIU nor the other kinds see them.  The body has placeholders at their numbers.
It is restored in place before any call that uses a placeholder.  Closing one is no use.
"""

from migrated.resources.dormant.guest_side import GuestDormant
from migrated.resources.dormant.home_side import HomeDormant
from migrated.resources.interface.resource import Resource

DORMANT = Resource("dormant", home=HomeDormant, guest=GuestDormant)
