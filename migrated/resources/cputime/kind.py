"""The resource kind for CPU time."""

from __future__ import annotations

from migrated.resources.cputime.guest_side import GuestCpuTime
from migrated.resources.cputime.home_side import HomeCpuTime
from migrated.resources.interface.resource import Resource

CPU_TIME = Resource("cputime", home=HomeCpuTime, guest=GuestCpuTime)
