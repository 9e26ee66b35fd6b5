"""The resource kind for CPU time."""

from __future__ import annotations

from migrated.resources.cputime import hooks
from migrated.resources.cputime.guest_side import GuestCpuTime
from migrated.resources.cputime.home_side import HomeCpuTime
from migrated.resources.interface.resource import Resource


def _preload() -> None:
    hooks.own_library()
    hooks.clock_offset()


CPU_TIME = Resource("cputime", home=HomeCpuTime, guest=GuestCpuTime, preload=_preload)
