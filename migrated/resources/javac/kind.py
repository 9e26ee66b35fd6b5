"""The resource kind for the counters that a Java virtual machine keeps in a shared file, for jps and jstat.

That mapping causes a recall.  A placed javac does without it; any other Java program may well be watched.
"""

from __future__ import annotations

from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from migrated.resources.javac.placed_side import PlacedJavac

JAVAC = Resource("javac", placed=per_job(PlacedJavac))
