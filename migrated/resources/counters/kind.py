"""The resource kind for counters in a shared file: those of a Java virtual machine, and Go's usage statistics.

That mapping causes a recall.  A placed program does without it if its profile allows that.
"""

from migrated.resources.counters.placed_host import PlacedCounters
from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job

COUNTERS = Resource("counters", placed=per_job(PlacedCounters))
