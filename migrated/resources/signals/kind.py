"""The resource kind for signals that a guest sends."""

from __future__ import annotations

from migrated.resources.interface.resource import Resource
from migrated.resources.signals.guest_side import GuestSignals
from migrated.resources.signals.home_side import HomeSignals

SIGNALS = Resource("signals", home=HomeSignals, guest=GuestSignals)
